//! A queue as it travels in exports, imports and audit logs. Its fields must not change.

use std::fmt;

use bytes::Bytes;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// The most elements of a list in a request. An empty element takes far more memory than bytes.
const ELEMENTS_MAX: usize = 1024;

/// The counters of a queue, and one batch of its ids. Peers exchange it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedQueue {
    /// All messages that the queue has accepted.
    pub sent: u64,
    /// All messages that were acknowledged.
    pub acknowledged: u64,
    /// The expiry of the queue's key, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// The messages, in any order.
    #[serde(deserialize_with = "bounded")]
    pub messages: Vec<SavedMessage>,
    /// The ids of acknowledged messages, each with the time until which it is a duplicate.
    #[serde(deserialize_with = "bounded")]
    pub taken_ids: Vec<(String, u64)>,
}

/// A message with its place in the queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedMessage {
    /// The id.
    pub id: String,
    /// Whether the id outlasts an acknowledgement.
    pub keeps_id: bool,
    /// The body.
    pub body: Bytes,
    /// Whether it is a dead letter.
    pub is_dead: bool,
    /// The time from which it can be received.
    pub visible_at_ms: u64,
    /// The number of messages that were sent before it.
    pub sequence: u64,
    /// The time of the send.
    pub sent_at_ms: u64,
    /// The attempts that it has used.
    pub attempt: u32,
    /// The attempts that it may use.
    pub attempts: u32,
}

impl SavedQueue {
    /// The ids of the messages, and the taken ids.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        let taken = self.taken_ids.iter().map(|(id, _)| id.as_str());
        self.messages.iter().map(|message| message.id.as_str()).chain(taken)
    }
}

/// Reads a list of a request.
///
/// # Errors
/// The list is malformed, or has too many elements.
pub fn bounded<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<Vec<T>, D::Error> {
    input.deserialize_seq(BoundedList(Vec::new()))
}

struct BoundedList<T>(Vec<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for BoundedList<T> {
    type Value = Vec<T>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "at most {ELEMENTS_MAX} elements")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<Vec<T>, A::Error> {
        while let Some(element) = elements.next_element()? {
            self.0.push(element);
            if self.0.len() > ELEMENTS_MAX {
                return Err(de::Error::invalid_length(self.0.len(), &self));
            }
        }
        Ok(self.0)
    }
}
