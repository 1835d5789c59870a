//! The values of the types `siblings` and `queue`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::line::{Text, Time};
use crate::native::{SavedMessage, SavedQueue, Sibling};

/// A deletion is `null` in place of this object.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SiblingState {
    value: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<Time>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueueState {
    sent: u64,
    acknowledged: u64,
    messages: Vec<MessageState>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    taken_ids: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MessageState {
    id: String,
    body: Text,
    sequence: u64,
    sent_at_ms: u64,
    visible_at_ms: u64,
    attempt: u32,
    attempts: u32,
    dead: bool,
    keeps_id: bool,
}

impl SiblingState {
    pub(super) fn of(sibling: Sibling) -> Option<Self> {
        Some(Self { value: Text(sibling.value?), expires_at_ms: sibling.expires_at.map(Time) })
    }

    pub(super) fn into_sibling(self) -> Sibling {
        Sibling { value: Some(self.value.0), expires_at: self.expires_at_ms.map(|Time(ms)| ms) }
    }
}

impl QueueState {
    pub(super) fn of(saved: SavedQueue) -> Self {
        let state = |message: SavedMessage| MessageState {
            id: message.id,
            body: Text(message.body),
            sequence: message.sequence,
            sent_at_ms: message.sent_at_ms,
            visible_at_ms: message.visible_at_ms,
            attempt: message.attempt,
            attempts: message.attempts,
            dead: message.is_dead,
            keeps_id: message.keeps_id,
        };
        Self {
            sent: saved.sent,
            acknowledged: saved.acknowledged,
            messages: saved.messages.into_iter().map(state).collect(),
            taken_ids: saved.taken_ids.into_iter().collect(),
        }
    }

    pub(super) fn into_saved(self, expires_at: Option<u64>) -> SavedQueue {
        let message = |state: MessageState| SavedMessage {
            id: state.id,
            body: state.body.0,
            sequence: state.sequence,
            sent_at_ms: state.sent_at_ms,
            visible_at_ms: state.visible_at_ms,
            attempt: state.attempt,
            attempts: state.attempts,
            is_dead: state.dead,
            keeps_id: state.keeps_id,
        };
        SavedQueue {
            sent: self.sent,
            acknowledged: self.acknowledged,
            expires_at,
            messages: self.messages.into_iter().map(message).collect(),
            taken_ids: self.taken_ids.into_iter().collect(),
        }
    }
}
