//! The session of one client: its choices, its memory, and its commands in flight.
//!
//! Every command takes one path, which `run` drives. `route` picks its handler, and decides whether it may start. `services`, `fan_out` and
//! `executing` make its requests. Its reply waits in the `pipeline`, and `meter` completes it.

mod batches;
pub(crate) mod database;
mod delivery;
mod exec;
mod executing;
mod fan_out;
mod handler;
pub(crate) mod login;
mod long_reply;
mod meter;
mod own_writes;
mod pipeline;
mod publication;
mod pushes;
pub(crate) mod quota;
mod redirect;
pub(crate) mod replication;
mod reply_mode;
mod request_memory;
mod route;
mod rules;
mod run;
mod services;
mod spread;
mod staleness;
mod subscriptions;
mod transaction;
mod view;
mod watch;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use slipring_formats::resp::Command;
use slipring_model::{BucketId, Error, ErrorKind, Position};
use slipring_node::{CallOptions, ConnectionRate, Held, Internals, Node, Region, Seat, prefetch_window};

pub(crate) use super::admit::wrong_arity;
use super::executor::message::Unsent;
use super::reader::Parsed;
use super::server::Server;
use super::server::clients::Registration;
use super::server::reports::Closing;
use super::spec::flags::WRITE;
use super::time_slice::TimeSlice;
use super::write::Writer;
use database::Database;
pub(crate) use exec::Part;
pub(crate) use executing::Blocked;
pub(crate) use handler::Handler;
use login::Login;
use meter::Meter;
use pipeline::Pipeline;
use pushes::Pushes;
pub(crate) use pushes::TrackingMode;
use redirect::Redirections;
use replication::Replication;
pub(crate) use reply_mode::ReplyMode;
pub(crate) use route::Obstacle;
use rules::BucketRules;
pub(crate) use staleness::Socket;
use staleness::Staleness;
pub(crate) use subscriptions::{confirm, subscribe, topics, unsubscribe};
pub(crate) use transaction::Transaction;
pub use view::View;
pub(crate) use watch::watch;

/// The bytes of one connection that do not count. The limit for connections bounds their sum.
pub(crate) const SMALL_BYTES: usize = 32 * 1024;

/// The session of one client.
pub(crate) struct Session {
    pub(crate) node: Node,
    pub(crate) server: Arc<Server>,
    pub(crate) registration: Registration,
    pub(crate) view: View,
    pub(crate) database: Database,
    /// The bucket that has the number of `database`.
    pub(crate) bucket: BucketId,
    pub(crate) writer: Writer,
    pub(crate) is_closing: bool,
    pub(crate) staleness: Staleness,
    pub(crate) transaction: Transaction,
    pub(crate) choices: Choices,
    pub(crate) pushes: Pushes,
    pub(crate) redirections: Redirections,
    /// On the cluster port, the number of the last change of masters that the client is taken to know.
    known_masters: Option<u64>,
    /// Present after a command that must wait for a change of its keys.
    pub(crate) blocked: Option<Box<Blocked>>,
    /// The popped elements in the replies that wait for the socket.
    pub(crate) unsent: Vec<(BucketId, Unsent)>,
    /// The digest of its last script.
    pub(crate) last_script: Option<[u8; 40]>,
    pub(crate) rules: BucketRules,
    pipeline: Pipeline,
    memory: Memory,
    /// The work since other connections on this thread last had their turn.
    pub(crate) time_slice: TimeSlice,
    pub(crate) meter: Meter,
}

/// The choices of a client for its connection. RESET undoes them.
#[derive(Default)]
pub(crate) struct Choices {
    pub(crate) reply_mode: ReplyMode,
    /// The options of its requests.
    pub(crate) options: CallOptions,
    /// The fewest acknowledgements that it has chosen for writes.
    pub(crate) fewest_write_acks: Option<u8>,
    /// Its user.
    pub(crate) login: Login,
    pub(crate) replication: Replication,
    /// Whether its commands count as no use of their keys.
    pub(crate) is_no_touch: bool,
}

/// The part of the clients' memory that one connection uses, and its limits.
struct Memory {
    /// The size of the input buffer.
    input_bytes: usize,
    held: Held,
    /// Present if the user has limits. `held` is a part of its memory then.
    seat: Option<Seat>,
    rate: Option<ConnectionRate>,
    /// Whether the node limits connections or users at all.
    has_limits: bool,
    /// The next commands on keys that are refused, because the node had no room for them in time.
    refusals: usize,
}

/// The state of replies at the begin of a command.
#[derive(Clone, Copy)]
struct Mark {
    written: usize,
    errors: u64,
}

impl Session {
    pub(crate) fn new(node: Node, server: Arc<Server>, registration: Registration, view: View) -> Self {
        let rate = Internals::of(&node).client_limits().connection_rate.map(ConnectionRate::new);
        let mut session = Self {
            memory: Memory {
                input_bytes: 0,
                held: Internals::of(&node).client_memory().held(),
                seat: None,
                has_limits: rate.is_some() || Internals::of(&node).quotas().is_some(),
                rate,
                refusals: 0,
            },
            redirections: Redirections::new(&node),
            known_masters: (view == View::Cluster).then(|| server.masters.look(&node).number),
            pipeline: Pipeline::new(Internals::of(&node).turn()),
            last_script: None,
            rules: BucketRules::of(&node, database::NO_BUCKET, view),
            staleness: Staleness::new(&node),
            node,
            server,
            registration,
            view,
            database: Database::default(),
            bucket: database::NO_BUCKET,
            writer: Writer::default(),
            is_closing: false,
            blocked: None,
            unsent: Vec::new(),
            transaction: Transaction::default(),
            choices: Choices::default(),
            pushes: Pushes::default(),
            time_slice: TimeSlice::begin(),
            meter: Meter::begin(),
        };
        session.follow_database();
        session
    }

    /// The part of the ring for commands on all keys.
    pub(crate) fn region(&self) -> Region {
        self.view.region(&self.node, self.bucket)
    }

    /// The buckets that the client sees.
    pub(crate) fn buckets(&self) -> Vec<BucketId> {
        self.view.buckets(&self.node, self.bucket)
    }

    /// Closes the connection after its replies, and reports why.
    pub(crate) fn close(&mut self, closing: Closing, detail: &str) {
        self.registration.client.report(closing, detail);
        self.is_closing = true;
    }

    /// Begins a batch of commands that were read together.
    pub(crate) fn begin(&mut self) {
        self.time_slice = TimeSlice::since(self.meter.restart());
    }

    /// Announces the keys of the next commands, so that the CPU loads their records side by side.
    pub(crate) fn prefetch(&mut self, positions: &[Position]) {
        if positions.len() > 1 {
            prefetch_window(&mut self.pipeline.requests, self.bucket, positions);
        }
    }

    /// Prefetches the key of a single command together with those of other connections.
    pub(crate) async fn prefetch_shared(&mut self, command: &Parsed) {
        if let Some(position) =
            command.position.filter(|_| command.spec.service.is_some() && !self.rules.is_atomic)
            && self.pipeline.requests.prefetch_shared(self.bucket, position, command.spec.has(WRITE)).await
        {
            // The time of other connections is not that of the command.
            self.begin();
        }
    }

    /// Counts an input buffer of `bytes`. Returns `false` if the clients' memory is full.
    pub(crate) fn count_input(&mut self, bytes: usize) -> bool {
        self.memory.input_bytes = bytes;
        self.has_room()
    }

    /// Lets the input count with at least `bytes`, if the clients' memory has room for that.
    pub(crate) fn try_count_input(&mut self, bytes: usize) -> bool {
        let before = self.memory.input_bytes;
        let has_room = self.count_input(bytes.max(before));
        if !has_room {
            self.memory.input_bytes = before;
        }
        has_room
    }

    /// Counts `bytes` of values that a command collects. Returns `false` if the clients' memory is full.
    pub(crate) fn count_values(&mut self, bytes: usize) -> bool {
        self.pipeline.value_bytes = bytes;
        self.has_room()
    }

    /// Whether this connection uses memory that other clients may need.
    pub(crate) fn holds_memory(&self) -> bool {
        self.memory.held.bytes() > 0
    }

    /// Counts the memory of this connection. Returns `false` if the clients' memory is full.
    #[inline(always)]
    fn has_room(&mut self) -> bool {
        let bytes = self.bytes();
        bytes == self.memory.held.bytes() || self.memory.held.try_set(bytes)
    }

    /// As [`Self::has_room`], for a large reply.
    ///
    /// The budget had room for the response of a write before its change was stored. So only the limit of a user keeps that reply
    /// from its client, who would otherwise not know the outcome.
    fn has_room_for_reply(&mut self, is_write: bool) -> bool {
        if is_write && self.memory.seat.is_none() {
            self.recount();
            return true;
        }
        self.has_room()
    }

    /// Counts the memory of this connection, even if the clients' memory is full.
    pub(crate) fn recount(&mut self) {
        let bytes = self.bytes();
        self.memory.held.set(bytes);
    }

    #[inline(always)]
    fn bytes(&self) -> usize {
        let replies = self.pipeline.value_bytes + self.writer.out.capacity();
        let kept = self.transaction.bytes() + self.pushes.subscribed.bytes();
        (self.memory.input_bytes + kept + replies).saturating_sub(SMALL_BYTES)
    }

    #[inline]
    fn mark(&self) -> Mark {
        Mark { written: self.writer.out.len(), errors: self.writer.counts.error_count }
    }

    /// The error for a command that finds no memory.
    pub(crate) fn no_room(&self, is_write: bool) -> Error {
        match is_write {
            false => self.memory.held.refusal(),
            true => {
                let message = "the command was run, but clients have too many bytes in flight for its reply";
                Error::new(ErrorKind::OutcomeUnknown, message)
            }
        }
    }
}

/// A copy of a command in its own buffer.
fn copy(command: &Command) -> Command {
    let mut all = BytesMut::with_capacity(command.iter().map(Bytes::len).sum());
    command.iter().for_each(|argument| all.extend_from_slice(argument));
    let all = all.freeze();
    let mut at = 0;
    let part = |argument: &Bytes| {
        let from = at;
        at += argument.len();
        all.slice(from..at)
    };
    command.iter().map(part).collect()
}
