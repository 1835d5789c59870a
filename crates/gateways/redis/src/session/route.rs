//! Decides which handler runs a command, and whether it may start while earlier commands are pending.
//!
//! In a strong bucket, the executor runs every command of the key-value service. A shard runs the requests that a connection submits together in their order, so commands and transactions for a strong bucket rarely wait. A quorum
//! bucket gives requests no order, so a command waits for those on its keys, unless it joins their batch.
//!
//! Invariant: commands of a connection on one shard, or on one key of a quorum bucket, take effect in their order.

use std::collections::HashMap;
use std::hash::BuildHasher;

use bytes::Bytes;
use foldhash::fast::RandomState;
use slipring_model::BucketId;
use slipring_node::{CallOptions, Internals};

use super::batches::BatchId;
use super::rules::Grouping;
use super::spread::Spread;
use super::{Handler, Session};
use crate::commands;
use crate::executor::transfer::CopyOptions;
use crate::reader::Parsed;
use crate::spec::flags::{BLOCKING, PUBLISHES, WRITE};
use crate::spec::{Spec, keys};

/// A key is hot if this many later commands of the window use it. Fewer would not repay the cost of a batch.
const HOT_COMMANDS_MIN: usize = 2;
/// An idle connection keeps the memory for this many busy keys.
const KEYS_KEPT: usize = 112;

/// What keeps a command from starting.
#[derive(Clone, Copy)]
pub(crate) enum Obstacle {
    /// It must wait for all pending replies.
    PendingReplies,
    /// `CLIENT PAUSE` delays this command.
    Pause(&'static Spec),
    /// It has waited through a stall of the node, and must not run.
    Stale,
    /// It is the first use of a reserved database, which needs a bucket, or a conversion has fenced the bucket.
    UnopenedDatabase,
}

/// The bucket that gets the requests of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Destination {
    /// Absent if a service's own bucket does not exist yet.
    bucket: Option<BucketId>,
    /// Whether its shards keep the order of requests.
    pub(super) is_ordered: bool,
}

/// The pending requests of a connection, as far as later commands must respect them.
#[derive(Default)]
pub(super) struct InFlight {
    /// The destination of the last request.
    destination: Option<Destination>,
    /// The hashes of the busy keys in quorum buckets, each with its batch. Two keys with one hash only cause a needless wait.
    keys: HashMap<u64, Option<BatchId>, RandomState>,
    /// Whether some requests are outside of the open batches.
    pub(super) has_submitted: bool,
    /// Whether every further command must wait.
    pub(super) is_sealed: bool,
    pub(super) spread: Spread,
}

impl InFlight {
    /// Notes a pending request on a key.
    #[inline]
    pub(super) fn add(&mut self, destination: Destination, key: &[u8], batch: Option<BatchId>) {
        self.destination = Some(destination);
        self.has_submitted |= batch.is_none();
        if !destination.is_ordered {
            self.keys.insert(self.keys.hasher().hash_one(key), batch);
        }
    }

    /// Whether an earlier command has made a request.
    #[inline]
    pub(super) fn has_requests(&self) -> bool {
        self.destination.is_some()
    }

    /// Whether the last request went to a strong bucket.
    #[inline]
    pub(super) fn is_ordered(&self) -> bool {
        self.destination.is_some_and(|destination| destination.is_ordered)
    }

    /// Whether a request for this destination takes effect after the earlier ones, or is independent of them.
    ///
    /// A request for another bucket may start the earlier ones, and a shard orders only those that start together.
    #[inline]
    pub(super) fn may_add(&self, destination: Destination) -> bool {
        self.destination
            .is_none_or(|earlier| earlier == destination || !earlier.is_ordered && !destination.is_ordered)
    }

    #[inline]
    pub(super) fn is_busy(&self, key: &[u8]) -> bool {
        self.keys.contains_key(&self.keys.hasher().hash_one(key))
    }

    fn batch_of(&self, key: &[u8]) -> Option<BatchId> {
        *self.keys.get(&self.keys.hasher().hash_one(key))?
    }

    pub(super) fn clear(&mut self) {
        self.destination = None;
        if !self.keys.is_empty() {
            self.keys.clear();
            self.keys.shrink_to(KEYS_KEPT);
        }
        self.has_submitted = false;
        self.is_sealed = false;
        self.spread = Spread::None;
    }
}

impl Session {
    #[inline(always)]
    pub(super) fn destination(&self, spec: &Spec) -> Destination {
        if let Some(service) = spec.service.filter(|service| service.own_bucket.is_some())
            && let Some(name) = Internals::of(&self.node).bucket_instead(service, self.bucket)
        {
            let bucket = self.node.bucket_named(name);
            return Destination {
                bucket,
                is_ordered: bucket.is_some_and(|id| Grouping::of(&self.node, id).keeps_order()),
            };
        }
        Destination { bucket: Some(self.bucket), is_ordered: self.rules.orders(spec) }
    }

    /// The handler with which a command can start now. `later` are the commands behind it.
    #[inline(always)]
    pub(super) fn route(&mut self, command: &mut Parsed, later: &[Parsed]) -> Result<Handler, Obstacle> {
        if self.staleness.is_stale() || self.server.pause.is_set() {
            self.check_holds(command.spec)?;
        }
        if command.spec.facts.is_copy && !self.transaction.is_open() {
            match CopyOptions::with_database(&command.words) {
                Some(options) if options.stays_in(self.database.number()) => {
                    command.words = options.without_database(&command.words)
                }
                Some(_) if self.pipeline.is_empty() => return Ok(Handler::Wait(commands::databases::copy)),
                Some(_) => return Err(Obstacle::PendingReplies),
                None => {}
            }
        }
        let handler = match command.spec.service {
            None => self.own_handler(command),
            Some(_) if self.is_for_executor(command) => Handler::Executor,
            Some(service) => Handler::Service(service),
        };
        if self.transaction.collected.is_some() {
            return Ok(handler);
        }
        let routed = if self.pipeline.is_empty() {
            Some(handler)
        } else {
            self.route_behind_pending(command, handler)
        };
        routed
            .filter(|handler| !self.rules.spreads_pipelines() || self.spread_to(command, *handler))
            .ok_or_else(|| {
                command.is_hot = self.is_hot(command, later);
                Obstacle::PendingReplies
            })
    }

    /// Checks for a stall and for `CLIENT PAUSE`. `EXEC` counts as the commands of its queue, and nothing holds these up afterwards.
    #[cold]
    fn check_holds(&self, spec: &'static Spec) -> Result<(), Obstacle> {
        if self.transaction.is_running() {
            return Ok(());
        }
        let queued = if spec.facts.is_exec { self.transaction.commands() } else { &[] };
        let mut specs = queued.iter().map(|command| command.spec).chain([spec]);
        if specs.clone().any(|spec| self.staleness.rejects(spec)) {
            return Err(Obstacle::Stale);
        }
        specs.find(|spec| self.server.pause.holds(spec)).map_or(Ok(()), |held| Err(Obstacle::Pause(held)))
    }

    /// The handler of a command that no service has.
    #[inline(always)]
    fn own_handler(&self, command: &Parsed) -> Handler {
        let spec = command.spec;
        let is_collected = self.transaction.uses_executor
            && !spec.needs_executor()
            && !spec.has(PUBLISHES)
            && spec.name != "select";
        if is_collected { Handler::Executor } else { commands::handler(self, spec, &command.words) }
    }

    /// Whether the executor runs a command of a service.
    #[inline(always)]
    fn is_for_executor(&self, command: &Parsed) -> bool {
        let spec = command.spec;
        if !spec.is_of_strings() {
            false
        } else if self.transaction.uses_executor {
            true
        } else if !self.rules.has_pages {
            self.quorum_needs_executor(command)
        } else {
            // A transaction that does without the executor has steps of another service.
            self.transaction.collected.is_none()
                && (spec.facts.has_one_key || !self.may_go_key_by_key(command))
        }
    }

    /// Whether a read of keys in several shards may have to become one request for each key: as a local read, on the port for Redis
    /// Cluster, or because its values are too large for one transaction.
    fn may_go_key_by_key(&self, Parsed { spec, words, .. }: &Parsed) -> bool {
        // A typed request always counts as a use of its key.
        let needs_executor = (spec.facts.counts_keys || self.choices.is_no_touch)
            && self.rules.counts_across_shards
            && self.choices.options.read_acks != Some(1);
        spec.has_request_per_key()
            && !spec.has(WRITE)
            && !needs_executor
            && self.rules.shard_of(spec, words).is_err()
    }

    /// In a quorum bucket, a request on the header of a key costs much less than the executor. So `EXPIRE` and its like try that first.
    #[inline(always)]
    fn quorum_needs_executor(&self, command: &Parsed) -> bool {
        let spec = command.spec;
        let has_executor = self.rules.has_executor();
        command.is_hot
            || spec.is_of_any_kind() && has_executor && (spec.is_one_request() || spec.name == "restore")
            || spec.has_executor_form(&command.words) && (has_executor || self.rules.keeps_siblings)
            || self.has_noloop() && self.needs_effects(command)
    }

    /// Returns `None` if the command must wait for the pending replies.
    #[inline]
    fn route_behind_pending(&mut self, command: &Parsed, handler: Handler) -> Option<Handler> {
        let spec = command.spec;
        let InFlight { has_submitted, is_sealed, .. } = self.pipeline.in_flight;
        if is_sealed || self.pipeline.is_full() || self.rules.is_for_master(spec, &command.words) {
            return None;
        }
        if self.transaction.queues(spec) && self.rules.is_atomic {
            return Some(handler);
        }
        // Without BLOCK, a read of a stream is like any other command.
        let never_blocks = || spec.has(BLOCKING) && self.rules.has_pages && !self.may_block(command);
        if !spec.facts.is_pipelined && !never_blocks() {
            let may_follow = match spec.name.as_str() {
                "multi" => self.rules.is_atomic,
                "exec" => self.queue_joins_pipeline(),
                _ => spec.has(PUBLISHES),
            };
            return may_follow.then_some(handler);
        }
        // The submitted requests have not started, and must not age while a handler waits for other nodes.
        if has_submitted && matches!(handler, Handler::Wait(_)) {
            return None;
        }
        let destination = self.destination(spec);
        if !self.pipeline.in_flight.may_add(destination) {
            return None;
        }
        if destination.is_ordered {
            let shard = self.rules.shard_of(spec, &command.words);
            let is_selected = destination.bucket == Some(self.bucket);
            // A read of keys in several shards may wait for its first requests, which an unfinished batch would hold back.
            let is_one_request = shard.is_ok()
                || self.rules.spans_shards && (spec.has(WRITE) || !matches!(handler, Handler::Service(_)));
            if !(spec.facts.has_one_key || is_one_request && is_selected) {
                return None;
            }
            let joins_batch = !matches!(handler, Handler::Service(_))
                && shard.is_ok_and(|shard| self.pipeline.batches.open_for(shard).is_some());
            return if joins_batch { Some(handler) } else { self.unless_overloaded(handler) };
        }
        let is_independent = spec.facts.has_one_key
            && !self.pipeline.batches.has_open()
            && command.words.get(1).is_some_and(|key| !self.pipeline.in_flight.is_busy(key));
        if is_independent { self.unless_overloaded(handler) } else { self.route_to_quorum(command, handler) }
    }

    fn route_to_quorum(&self, command: &Parsed, handler: Handler) -> Option<Handler> {
        let spec = command.spec;
        if spec.has_hidden_keys() {
            return None;
        }
        let in_flight = &self.pipeline.in_flight;
        let mut busy = keys(spec, &command.words).filter(|key| in_flight.is_busy(key)).peekable();
        if busy.peek().is_none() {
            return self.unless_overloaded(handler);
        }
        let slot = self.rules.group_of(keys(spec, &command.words)).ok()?;
        let batch = self.pipeline.batches.open_for(slot).filter(|batch| batch.has_room())?;
        if !busy.all(|key| in_flight.batch_of(key) == Some(batch.id)) {
            return None;
        }
        if !matches!(handler, Handler::Service(_)) {
            return Some(handler);
        }
        let is_hot_string = batch.is_hot
            && spec.is_of_strings()
            && command.is_small
            && keys(spec, &command.words).count() == 1;
        // Stand-ins would accept a deletion alone, but not the batch.
        let may_join = |key: &Bytes| !Internals::of(&self.node).may_need_stand_ins(self.bucket, key);
        (is_hot_string
            || spec.is_of_any_kind()
                && self.rules.has_executor()
                && command.words.get(1).is_none_or(may_join))
        .then_some(Handler::Executor)
    }

    /// On a busy node, each connection has one request at a time.
    #[inline]
    fn unless_overloaded(&self, handler: Handler) -> Option<Handler> {
        (!Internals::of(&self.node).is_load_high()).then_some(handler)
    }

    /// Whether string commands on one key would wait for each other, and a batch would spare them that.
    fn is_hot(&self, command: &Parsed, later: &[Parsed]) -> bool {
        let Some(key) = command.words.get(1).filter(|_| command.position.is_some()) else { return false };
        command.spec.is_of_strings()
            && command.is_small
            && self.pipeline.in_flight.is_busy(key)
            && later.iter().filter(|other| other.position == command.position).count() >= HOT_COMMANDS_MIN
            && self.choices.options == CallOptions::default()
            && Internals::of(&self.node).gains_from_batch(self.bucket, key)
            && !Internals::of(&self.node).may_need_stand_ins(self.bucket, key)
    }
}
