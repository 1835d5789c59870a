//! The tasks of the executor, and what it reports besides a reply. Nodes exchange them, so new variants must come at the end, and new fields
//! travel in the trailer of `codec`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::NodeId;
use slipring_node::{Node, SubscriberCounter, Topic, WeakNode};
use slipring_service::keyspace::Waiter;

use super::effects::Effect;
use super::script_time::ScriptTime;
use crate::server::running::{KillSwitch, Owner};
use crate::spec::catalogue::Catalogue;

/// The protocol version from which leaders know `is_no_touch` and `allows_oom`.
pub(crate) const SIZE_LIMIT_FLAGS_LEVEL: u8 = 15;

/// A step of `MOVE` or `COPY` between databases.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Replies as `DUMP`. The response has the expiry.
    Read,
    /// `RESTORE` with the words as its arguments, for `COPY`.
    Copy,
    /// The same for `MOVE`. It replies with the receipt of the copy, or with `OK` on a node of 0.1.4.
    Move,
    /// `DEL`, unless the key exists with another fingerprint or receipt. Then the reply is empty.
    Remove(Bytes),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Task {
    /// The first fields are those of `slipring_types::Client`.
    Command {
        waiter: Option<Waiter>,
        is_retry: bool,
        is_limited: bool,
        /// Whether a watch reports its strings, even if later commands of its transaction change them again.
        #[serde(skip)]
        is_reported: bool,
        /// Whether it is a pop with at-least-once delivery.
        #[serde(skip)]
        redelivers: bool,
        /// The lists of such a pop that have no redelivery.
        #[serde(skip)]
        exempt_lists: Vec<Bytes>,
        /// Whether the response needs the effects on its keys.
        #[serde(skip)]
        reports_effects: bool,
        /// Whether its client has asked for `NO-TOUCH`.
        #[serde(skip)]
        is_no_touch: bool,
    },
    Script(Script),
    /// The reply is the payload with all libraries of the bucket, unless they have this version.
    ReadFunctions {
        unless: u64,
    },
    /// Stores such a payload, if the libraries have this version.
    WriteFunctions {
        instead_of: u64,
        payload: Bytes,
    },
    /// A step of `MOVE` or `COPY` between databases. The first word is its key.
    Transfer(Step),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Script {
    pub(crate) code: Bytes,
    /// The digest of a script, or the name of a function in the code.
    pub(crate) name: Bytes,
    pub(crate) is_function: bool,
    /// The number of words that are keys.
    pub(crate) keys: usize,
    /// Those of the client's user, unless it may do everything.
    pub(crate) permissions: Option<String>,
    /// Whether the response needs a trace.
    #[serde(skip)]
    pub(crate) is_observed: bool,
    /// Whether the response needs the effects on its declared keys.
    #[serde(skip)]
    pub(crate) reports_effects: bool,
    /// Whether its client has asked for `NO-TOUCH`.
    #[serde(skip)]
    pub(crate) is_no_touch: bool,
    /// Whether it has the flag `allow-oom`.
    #[serde(skip)]
    pub(crate) allows_oom: bool,
    /// Whether it may call `FLUSHDB` and `FLUSHALL`: it reaches all keys of the bucket, and its user may delete them.
    #[serde(skip)]
    pub(crate) may_flush: bool,
    #[serde(skip)]
    pub(crate) write_acks: WriteAcks,
    /// The selected database.
    #[serde(skip)]
    pub(crate) database: u32,
    /// Whether its client uses the port for Redis Cluster.
    #[serde(skip)]
    pub(crate) is_cluster: bool,
    #[serde(skip)]
    pub(crate) node: ScriptNode,
    #[serde(skip)]
    pub(crate) kill_switch: KillSwitch,
    #[serde(skip)]
    pub(crate) time: ScriptTime,
}

impl Script {
    pub(crate) fn owner(&self) -> Owner {
        Owner {
            node: self.node.id,
            is_function: self.is_function,
            permissions: self.permissions.clone(),
            database: self.database,
        }
    }
}

/// The node that holds a script. It does not travel.
#[derive(Clone, Default)]
pub(crate) struct ScriptNode {
    pub(crate) id: NodeId,
    pub(crate) subscribers: SubscriberCounter,
    pub(crate) catalogue: Option<&'static Catalogue>,
    /// Absent until the node has started.
    pub(crate) handle: Option<WeakNode>,
}

impl ScriptNode {
    pub(crate) fn of(node: &Node, catalogue: Option<&'static Catalogue>) -> Self {
        Self {
            id: node.id(),
            subscribers: SubscriberCounter::of(node.channels()),
            catalogue,
            handle: Some(WeakNode::of(node)),
        }
    }
}

/// The reads of a command, for the statistics and for client-side caching.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Lookups {
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    /// The earliest expiry of the keys that were found.
    pub(crate) expires_at: Option<u64>,
}

/// The results of a command that most commands lack.
#[derive(Default)]
pub(crate) struct Details {
    /// If the command has found nothing: its time limit in milliseconds, and the command for its next attempts if that differs.
    pub(crate) blocked: Option<(u64, Option<Vec<Bytes>>)>,
    /// The messages that a script has published. They leave after the commit, from the client's node.
    pub(crate) messages: Vec<(Topic, Bytes)>,
    /// The first command of a script that its user may not run.
    pub(crate) denied: Option<Vec<Bytes>>,
    /// The version of the libraries before the request.
    pub(crate) version: u64,
    /// The commands that a script has called, for the statistics.
    pub(crate) calls: Vec<ScriptCall>,
    /// The words of each call of an observed script, for `MONITOR` and client-side caching.
    pub(crate) trace: Vec<Vec<Bytes>>,
    pub(crate) unsent: Option<Box<Unsent>>,
    /// The effects on the named keys, as far as they were wanted and are known.
    pub(crate) effects: Vec<(Bytes, Effect)>,
    /// The microseconds for which it has run, or 0 if it was brief.
    pub(crate) ran_us: u64,
}

/// The place where a popped element waits until its reply has left.
#[derive(Serialize, Deserialize)]
pub(crate) struct Unsent {
    pub(crate) hash: Bytes,
    /// `TIME:COMMAND:NODE:WAITER`.
    pub(crate) field: Bytes,
}

/// The acknowledgements that every write of a client has got, for `WAIT` and `WAITAOF`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct WriteAcks {
    /// The replicas besides the coordinator.
    pub(crate) other_replicas: u8,
    pub(crate) are_synced: bool,
}

/// All calls of one command in a script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScriptCall {
    /// The name of the command's row.
    pub(crate) name: Bytes,
    pub(crate) count: u32,
    /// The calls that have replied with an error.
    pub(crate) failed: u32,
    /// The calls that admission has rejected. They are not part of `count`.
    pub(crate) rejected: u32,
}

impl Task {
    /// A command that the node sends for itself.
    pub(crate) const PLAIN_COMMAND: Self = Self::Command {
        waiter: None,
        is_retry: false,
        is_limited: false,
        is_reported: false,
        redelivers: false,
        exempt_lists: Vec::new(),
        reports_effects: false,
        is_no_touch: false,
    };
}

impl Details {
    /// Whether its script has run `FLUSHDB` or `FLUSHALL`.
    pub(crate) fn flushes(&self) -> bool {
        self.calls.iter().any(|call| call.name.starts_with(b"flush") && call.count > call.failed)
    }

    /// Whether its script has run `FLUSHALL`, which has so far cleared only the script's own bucket.
    pub(crate) fn flushes_all(&self) -> bool {
        self.calls.iter().any(|call| call.name == "flushall" && call.count > call.failed)
    }

    /// The bytes of its effects, its trace and its messages.
    pub(crate) fn bytes(&self) -> usize {
        self.effects.iter().map(|(key, _)| key.len() + size_of::<Effect>()).sum::<usize>()
            + self.trace.iter().map(|words| traced_bytes(words)).sum::<usize>()
            + self.messages.iter().map(|(topic, message)| topic.name.len() + message.len()).sum::<usize>()
    }
}

/// The memory of a command in a trace.
pub(super) fn traced_bytes(words: &[Bytes]) -> usize {
    size_of_val(words) + words.iter().map(Bytes::len).sum::<usize>()
}
