//! Requests of publish/subscribe.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Something that clients subscribe to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Topic {
    /// Its kind. Topics of different kinds with the same name have nothing in common.
    pub kind: TopicKind,
    /// The name of the channel, or the text of the pattern.
    pub name: Bytes,
}

/// The kind of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TopicKind {
    /// A channel.
    Channel,
    /// All channels with a name that matches a pattern.
    Pattern,
    /// A channel for `SPUBLISH`, which no pattern matches.
    Sharded,
}

/// Passes a message to the subscribers of the receiving node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publish {
    /// The channel.
    pub topic: Topic,
    /// The message.
    pub message: Bytes,
}

/// Asks for the topics with subscribers on the receiving node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscribed {
    /// The kind of the topics.
    pub kind: TopicKind,
    /// Only these names. If empty, all names.
    pub names: Vec<Bytes>,
}

/// Says that no subscriber of the sender wants events of keys, so that the receiver sends none for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipEvents {
    /// The milliseconds for which this holds. With 0, the receiver sends events again at once.
    pub for_ms: u32,
}

/// Reports how many subscribers some topics have on the sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriberCounts {
    /// Whether the receiver first forgets all earlier reports of the sender.
    pub is_first: bool,
    /// The topics and their counts. A topic that has lost its last subscriber has 0.
    pub counts: Vec<(Topic, u64)>,
}
