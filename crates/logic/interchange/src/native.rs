//! The data of a bucket that Redis has no type for: siblings and queues. It travels in JSON lines, and through the HTTP port.

use std::fmt;

use bytes::Bytes;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use slipring_formats::rdb::{Piece, Value};
use slipring_model::Position;
use slipring_service::SavedRecord;

/// The most elements of a list in a request. An empty element takes far more memory than bytes.
const ELEMENTS_MAX: usize = 1024;

/// A request of an export or an import, in postcard after the name of its bucket. It may be repeated.
///
/// New variants must come at the end, and fields must not change.
#[derive(Debug, Serialize, Deserialize)]
pub enum NodeRequest {
    /// Reads the next [`Page`].
    Read(Position),
    /// Writes a key.
    Write(Native),
}

/// Consecutive records of a bucket, with every write that was acknowledged before the request.
#[derive(Debug, Serialize, Deserialize)]
pub struct Page {
    /// The records that the user may read, by position.
    pub records: Vec<SavedRecord>,
    /// The position of the next page.
    pub next: Option<Position>,
    /// The number of keys that the user may not read.
    pub forbidden_keys: u64,
    /// The time of the cluster, in Unix milliseconds.
    pub now_ms: u64,
}

/// A key, or a piece of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Native {
    /// The key.
    pub key: Bytes,
    /// Its content.
    pub content: Content,
}

/// The content of a [`Native`] key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// Concurrent writes, the latest last.
    Siblings(#[serde(deserialize_with = "bounded")] Vec<Sibling>),
    /// A piece of a queue.
    Queue {
        /// The counters, and some messages.
        saved: SavedQueue,
        /// Whether no piece of this queue came before.
        is_first: bool,
        /// Whether no piece of this queue follows.
        is_last: bool,
    },
}

/// One of the concurrent writes to a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sibling {
    /// `None` for a deletion.
    pub value: Option<Bytes>,
    /// The expiry, in Unix milliseconds.
    pub expires_at: Option<u64>,
}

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

impl Native {
    /// Whether no piece of this key follows.
    pub fn is_last(&self) -> bool {
        !matches!(self.content, Content::Queue { is_last: false, .. })
    }

    /// The sibling that `GET` returns, for a format or a bucket that cannot store the others.
    pub fn latest_sibling(&self, database: u32) -> Option<Piece> {
        let Content::Siblings(siblings) = &self.content else { return None };
        let latest = siblings.last()?;
        Some(Piece::whole(
            database,
            self.key.clone(),
            Value::String(latest.value.clone()?),
            latest.expires_at,
        ))
    }
}

impl SavedQueue {
    /// The ids of the messages, and the taken ids.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        let taken = self.taken_ids.iter().map(|(id, _)| id.as_str());
        self.messages.iter().map(|message| message.id.as_str()).chain(taken)
    }
}

fn bounded<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<Vec<T>, D::Error> {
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
