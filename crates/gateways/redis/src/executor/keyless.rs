//! Commands without keys that both clients and scripts can call. Each has one function, which knows its caller as a [`Context`].

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use slipring_formats::resp::Sink;
use slipring_model::{Error, Slot};
use slipring_node::{Node, Topic, TopicKind, WeakNode};

use super::message::{Script, WriteAcks};
use crate::server::Server;
use crate::spec::catalogue::Catalogue;
use crate::write::Writer;

/// The longest description of commands for a script. The sandbox counts a reply only once it is whole.
const SCRIPT_REPLY_BYTES_MAX: usize = 1024 * 1024;

/// The fields of a section of `INFO`.
pub(crate) type Fields = Vec<(String, String)>;

/// The caller of a command.
pub(crate) trait Context: Send {
    fn writer(&mut self) -> &mut Writer;

    /// Whether the reply from `start` on may grow. If not, an error has replaced it.
    fn check_reply(&mut self, start: usize) -> bool;

    /// The node that runs the command. If it is starting or stopping, the caller of a script gets an error reply instead.
    fn node(&mut self) -> Option<Node>;

    /// The state of the client's port. A script has no port.
    fn server(&self) -> Option<Arc<Server>> {
        None
    }

    /// The name that the client's library has announced. A script has none.
    fn library(&self) -> Bytes {
        Bytes::new()
    }

    /// The number of the selected database.
    fn database(&self) -> u32;

    /// The visible keys of a slot. The search may end after `count` of them.
    fn keys_in_slot(&mut self, slot: Slot, count: usize) -> BoxFuture<'_, Result<Vec<Bytes>, Error>>;

    /// The Unix time in microseconds. No two commands or scripts on one node get the same.
    fn now_us(&self) -> u64;

    fn write_acks(&self) -> WriteAcks;

    fn catalogue(&self) -> &'static Catalogue;

    /// Whether the client uses the port for Redis Cluster.
    fn is_cluster(&self) -> bool;

    /// Whether the client uses the Sentinel port, which runs no scripts.
    fn is_sentinel(&self) -> bool {
        false
    }

    /// Whether the client cannot tell messages from replies.
    fn is_subscriber(&self) -> bool;

    /// Selects a database. It also gets the error of an invalid argument, because a session remembers each failure.
    fn select(&mut self, number: Result<u32, &'static str>) -> Result<(), String>;

    /// The number of subscribers of each named topic, or of all topics of a kind.
    fn subscribed(&mut self, kind: TopicKind, names: Vec<Bytes>) -> BoxFuture<'_, BTreeMap<Bytes, u64>>;

    /// The fields of a section of `INFO` that describe the client's node. A script has none, because it may run on another node.
    fn node_info(&mut self, section: &'static str) -> BoxFuture<'_, Option<Fields>>;
}

/// Writes the reply to a command.
pub(crate) type NowFunction = fn(&mut dyn Context, &[Bytes]);
/// The same, and it may wait for its context, but for nothing else.
pub(crate) type WaitFunction = for<'c> fn(&'c mut dyn Context, &'c [Bytes]) -> BoxFuture<'c, ()>;

#[derive(Clone, Copy)]
pub(crate) enum Keyless {
    Now(NowFunction),
    Wait(WaitFunction),
}

/// A script as the caller of one command. It never waits.
struct InScript<'s> {
    script: &'s Script,
    /// The commands until the node has started.
    built_in: &'static Catalogue,
    clock: slipring_service::Context,
    /// The keys of the slot that the command names. They are read in advance, because a keyspace is not `Send`.
    slot_keys: Vec<Bytes>,
    writer: Writer,
}

impl Keyless {
    pub(super) fn run_in_script(
        self,
        script: &Script,
        built_in: &'static Catalogue,
        clock: slipring_service::Context,
        slot_keys: Vec<Bytes>,
        words: &[Bytes],
        sink: &mut Sink<'_>,
    ) {
        let writer = Writer { out: std::mem::take(sink.out), is_resp3: sink.is_resp3, ..Writer::default() };
        let mut context = InScript { script, built_in, clock, slot_keys, writer };
        match self {
            Self::Now(run) => run(&mut context, words),
            Self::Wait(run) => {
                run(&mut context, words).now_or_never().expect("a script's context never waits")
            }
        }
        *sink.out = context.writer.out;
    }
}

impl Context for InScript<'_> {
    fn writer(&mut self) -> &mut Writer {
        &mut self.writer
    }

    fn check_reply(&mut self, start: usize) -> bool {
        let fits = self.writer.out.len() - start <= SCRIPT_REPLY_BYTES_MAX;
        if !fits {
            self.writer.out.truncate(start);
            self.writer.error("ERR the reply has more than 1 MiB; name less in one command of a script");
        }
        fits
    }

    fn node(&mut self) -> Option<Node> {
        let node = self.script.node.handle.as_ref().and_then(WeakNode::upgrade);
        if node.is_none() {
            self.writer.error("ERR the node that runs the script is starting or stopping; try again");
        }
        node
    }

    fn database(&self) -> u32 {
        self.script.database
    }

    fn keys_in_slot(&mut self, _: Slot, _: usize) -> BoxFuture<'_, Result<Vec<Bytes>, Error>> {
        Box::pin(ready(Ok(std::mem::take(&mut self.slot_keys))))
    }

    fn now_us(&self) -> u64 {
        self.script.time.now_us(self.clock, |now_ms| {
            let node = self.script.node.handle.as_ref().and_then(slipring_node::WeakNode::upgrade);
            node.map_or(now_ms * 1000, |node| slipring_node::Internals::of(&node).distinct_us(now_ms))
        })
    }

    fn write_acks(&self) -> WriteAcks {
        self.script.write_acks
    }

    fn catalogue(&self) -> &'static Catalogue {
        self.script.node.catalogue.unwrap_or(self.built_in)
    }

    fn is_cluster(&self) -> bool {
        self.script.is_cluster
    }

    fn is_subscriber(&self) -> bool {
        false
    }

    /// A transaction has one bucket.
    fn select(&mut self, number: Result<u32, &'static str>) -> Result<(), String> {
        if self.script.database == number? {
            return Ok(());
        }
        Err("ERR SELECT of another bucket is not allowed from script; send it before the script".to_owned())
    }

    fn subscribed(&mut self, kind: TopicKind, names: Vec<Bytes>) -> BoxFuture<'_, BTreeMap<Bytes, u64>> {
        Box::pin(ready(self.script.node.subscribers.subscribed(kind, names)))
    }

    fn node_info(&mut self, _: &'static str) -> BoxFuture<'_, Option<Fields>> {
        Box::pin(ready(None))
    }
}

/// Writes an array or a map, which `begin` starts. An error replaces it as soon as it outgrows the memory of its caller.
pub(crate) fn write_each<T>(
    context: &mut dyn Context,
    begin: fn(&mut Writer, usize),
    items: impl ExactSizeIterator<Item = T>,
    mut write: impl FnMut(T, &mut Writer),
) {
    let start = context.writer().out.len();
    begin(context.writer(), items.len());
    for item in items {
        write(item, context.writer());
        if !context.check_reply(start) {
            return;
        }
    }
}

/// The topic and the message of `PUBLISH` or `SPUBLISH`. A session sends them at once, and a script after its commit.
pub(crate) fn publication(words: &[Bytes], kind: TopicKind) -> (Topic, Bytes) {
    let word = |at| words.get(at).cloned().unwrap_or_default();
    (Topic { kind, name: word(1) }, word(2))
}
