//! A message before and after its send.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::Bytes;
use slipring_queue::Outgoing;
use slipring_queue::limits::ATTEMPTS_DEFAULT;
use slipring_service::IntoBytes;

use crate::target::milliseconds;

/// A message to send.
#[derive(Clone, Debug)]
pub struct NewMessage {
    pub(super) body: Bytes,
    pub(super) id: Option<String>,
    pub(super) delay_ms: u64,
    pub(super) attempts: Option<u32>,
}

/// The outcome of the send of one message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sent {
    /// The id: the sender's, or a new one.
    pub id: String,
    /// Whether the message was dropped, because the queue has its id already.
    pub is_duplicate: bool,
}

impl NewMessage {
    /// A message with a body of at most 128 KiB, without a delay, and with 5 attempts.
    #[must_use]
    pub fn new(body: impl IntoBytes) -> Self {
        Self { body: body.into_bytes(), id: None, delay_ms: 0, attempts: None }
    }

    /// Sets an id of 1 to 128 bytes. Another message with this id is a duplicate while this one is in the queue, and for at
    /// least 10 minutes after its send.
    #[must_use]
    pub fn id(self, id: impl Into<String>) -> Self {
        Self { id: Some(id.into()), ..self }
    }

    /// Hides the message from receivers for this time after its send.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay_ms: milliseconds(delay), ..self }
    }

    /// Sets the number of failed attempts that make the message a dead letter.
    #[must_use]
    pub fn attempts(self, attempts: u32) -> Self {
        Self { attempts: Some(attempts), ..self }
    }
}

/// The messages of one send, each with an id.
pub(super) fn with_ids(messages: impl Iterator<Item = NewMessage>, now_ms: u64) -> Vec<Outgoing> {
    // New ids begin with the time, so that their cells are neighbours on disk. Each hasher has random keys of its own.
    let batch = format!("{now_ms:011x}{:016x}", RandomState::new().hash_one(now_ms));
    let outgoing = |(number, NewMessage { body, id, delay_ms, attempts })| Outgoing {
        keeps_id: id.is_some(),
        id: id.unwrap_or_else(|| format!("{batch}{number:02x}")),
        body,
        delay_ms,
        attempts: attempts.unwrap_or(ATTEMPTS_DEFAULT),
    };
    messages.enumerate().map(outgoing).collect()
}
