//! Commands that the executor runs: scripts, those for collections, and in a strong bucket those for strings.

use std::time::Duration;

use bytes::Bytes;
use slipring_formats::resp::{Command, Sink};
use slipring_model::{Error, Parts, limits};
use slipring_node::{Call, Internals, WakeUp};
use slipring_service::keyspace::Reach;
use slipring_tasks::run_for;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::batches::BatchId;
use super::pipeline::Source;
use super::pushes::ScriptTrace;
use super::rules::{KeyGroup, Place};
use super::{SMALL_BYTES, Session, copy, login};
use crate::commands::keyspace::{buckets_of_flushall, clear_buckets, note_flush};
use crate::executor;
use crate::executor::batch::{Batch, CallKind};
use crate::executor::message::Task;
use crate::executor::replies::{Replies, Response};
use crate::reader::Parsed;
use crate::reply::error_text;
use crate::spec::flags::{BLOCKING, READONLY};
use crate::spec::{Spec, keys};

/// A command that has found nothing, and waits.
pub(crate) struct Blocked {
    pub(crate) spec: &'static Spec,
    pub(crate) command: Command,
    pub(crate) wake_up: WakeUp,
    /// 0 is no limit.
    pub(crate) timeout_ms: u64,
    /// The reply for the end of that time.
    pub(crate) nothing: Response,
}

/// An attempt of a command that may block.
#[derive(Clone, Copy)]
struct Waiting<'w> {
    wake_up: &'w WakeUp,
    /// Whether it has blocked before.
    is_retry: bool,
}

impl Session {
    /// The error for a command that needs lists, streams, blocking or functions.
    pub(crate) fn needs_strong_bucket(&self, name: &str) -> String {
        let layout = self.node.layout();
        let Some(bucket) = layout.buckets().get(&self.bucket).map(|entry| &entry.name) else {
            let number = self.database.number();
            return format!(
                "ERR database {number} has no bucket; nothing was done: see `slipring bucket list`"
            );
        };
        format!(
            "ERR {} needs a strong bucket of the service kv, and \"{bucket}\" is none; nothing was done: run `slipring \
             bucket convert {bucket} --preset strong`",
            name.to_uppercase().replace('|', " ")
        )
    }

    /// Checks that the selected bucket has a command of the executor.
    pub(crate) fn check_bucket(&self, spec: &Spec) -> Result<(), String> {
        // Another reserved database may store the function.
        let may_call = || {
            spec.name.starts_with("fcall") && self.database.number() < self.node.layout().databases().count()
        };
        if spec.needs_order() && !self.rules.has_pages && !may_call() {
            return Err(self.needs_strong_bucket(&spec.name));
        }
        if self.rules.keeps_siblings && spec.needs_executor_for_strings(&[]) {
            return Ok(());
        }
        let Some(problem) = self.rules.without_executor else { return Ok(()) };
        Err(format!("ERR {} cannot run in this bucket, because {problem}", spec.name.to_uppercase()))
    }

    /// Whether a command waits if it finds nothing.
    pub(super) fn may_block(&self, Parsed { spec, words, .. }: &Parsed) -> bool {
        spec.has(BLOCKING)
            && !self.transaction.is_running()
            && (!spec.name.starts_with("xread")
                || words.iter().any(|word| word.eq_ignore_ascii_case(b"block")))
    }

    /// Starts a command that does not block.
    #[inline]
    pub(super) fn execute(&mut self, command: &mut Parsed) {
        let call =
            CallKind { position: command.position, ..self.call_for(command.spec, &command.words, None) };
        match (command.position, command.words.get(1)) {
            (Some(position), Some(key))
                if self.rules.has_pages
                    && self.transaction.collected.is_none()
                    && key.len() <= limits::KEY_BYTES_MAX =>
            {
                let group = self.rules.group_of_key(key, Some(position));
                let mut call = CallKind { reach: self.reach_of(false), ..call };
                let id = self.join_batch(command.spec, group, &[key], &mut call);
                self.defer_to_batch(id, call, &mut command.words);
            }
            _ => self.submit(command.spec, &mut command.words, call),
        }
        if command.is_hot {
            self.pipeline.batches.mark_hot();
        }
    }

    /// Moves the words of a command into a batch, which may be a step of the collected transaction. Defers the reply.
    pub(crate) fn submit(&mut self, spec: &Spec, words: &mut Command, mut call: CallKind) {
        let named: SmallVec<&Bytes, 4> = match words.get(1) {
            Some(key) if spec.facts.has_one_key => SmallVec::inline([key]),
            _ => keys(spec, words).collect(),
        };
        let place = match named.first().filter(|_| spec.facts.has_one_key && call.position.is_some()) {
            Some(key) => Place { group: self.rules.group_of_key(key, call.position), spans_shards: false },
            None => match self.rules.place_of(named.iter().copied()) {
                Ok(place) => place,
                Err(refusal) => return self.writer.error(refusal),
            },
        };
        call.reach = self.reach_of(place.spans_shards);
        if self.rules.is_for_master(spec, words) {
            call.reach = Reach::SeveralShards;
            self.pipeline.in_flight.is_sealed = true;
        }
        let first_key = named.first().copied();
        if self.transaction.collected.is_some() {
            let id = self.step_for(place.group, first_key, &call);
            drop(named);
            return self.defer_to_batch(id, call, words);
        }
        // A batch travels under its first key, so all its commands would get this error.
        if first_key.is_some_and(|key| key.len() > limits::KEY_BYTES_MAX) {
            return self.writer.error("ERR the key is longer than 4096 bytes");
        }
        let id = self.join_batch(spec, place.group, &named, &mut call);
        drop(named);
        self.defer_to_batch(id, call, words);
    }

    /// Finds the batch for a command with these keys, and notes them as busy.
    #[inline(always)]
    fn join_batch(&mut self, spec: &Spec, own: KeyGroup, named: &[&Bytes], call: &mut CallKind) -> BatchId {
        let group = self.pipeline.in_flight.spread.home().unwrap_or(own);
        if group != own {
            call.reach = Reach::SeveralShards;
        }
        let id = self.batch_for(group, named.first().copied(), call);
        let destination = self.destination(spec);
        let in_flight = &mut self.pipeline.in_flight;
        for key in named {
            in_flight.add(destination, key, Some(id));
        }
        if named.is_empty() {
            // A script without keys runs at the place of the empty key.
            in_flight.add(destination, &[], Some(id));
        }
        in_flight.is_sealed |= !destination.is_ordered && spec.has_hidden_keys();
        id
    }

    #[inline(always)]
    fn defer_to_batch(&mut self, id: BatchId, call: CallKind, words: &mut Command) {
        let is_write = !call.is_read;
        let index = self.pipeline.batches.push(id, call, words);
        self.pipeline.defer(Source::Batch { id, index, is_write });
    }

    /// Sends a batch to the executor at once, in no order with the requests of the pipeline.
    pub(crate) fn send(&self, key: Bytes, batch: Batch) -> Call<Replies> {
        executor::call(&self.node, self.bucket, key, batch, self.choices.options)
    }

    /// Runs a command that has met a collection, and writes its reply.
    pub(super) async fn execute_alone(&mut self, spec: &'static Spec, words: &[Bytes]) {
        let result = self.attempt(spec, words, None).await;
        self.write_response(Response::only(result), !spec.has(READONLY));
    }

    /// Runs a command that has blocked once more.
    pub(crate) async fn try_again(&mut self, blocked: &Blocked) -> Result<Response, Error> {
        let waiting = Waiting { wake_up: &blocked.wake_up, is_retry: true };
        self.begin_own_write(blocked.spec, &blocked.command);
        let result = Response::only(self.attempt(blocked.spec, &blocked.command, Some(waiting)).await);
        if !result.as_ref().is_ok_and(|response| !response.is_blocked()) {
            self.end_own_writes();
        }
        result
    }

    /// Keeps only the keys of one kind.
    pub(crate) async fn keep_kind(&mut self, keys: &mut Vec<Bytes>, kind: &str) -> Result<(), Error> {
        if !self.rules.has_executor() {
            keys.retain(|_| kind == "string");
            return Ok(());
        }
        let wanted = format!("+{kind}\r\n");
        for some in std::mem::take(keys).chunks(limits::PAGE_RECORDS_MAX) {
            let ask = |key: &Bytes| {
                let call = CallKind { is_read: true, ..CallKind::default() };
                self.send(key.clone(), Batch::of(call, &["type".into(), key.clone()]))
            };
            let calls: Vec<_> = some.iter().map(ask).collect();
            for (key, call) in some.iter().zip(calls) {
                keys.extend((Response::only(call.await)?.reply == wanted).then(|| key.clone()));
            }
        }
        Ok(())
    }

    /// Notes the flush of a script, clears the other buckets after its `FLUSHALL`, and then writes the reply.
    pub(super) async fn finish_response(
        &mut self,
        mut result: Result<Response, Error>,
        is_write: bool,
        began: Instant,
    ) {
        if let Ok(response) = &result
            && response.details.flushes()
        {
            note_flush(self, response.details.flushes_all(), began).await;
        }
        if let Ok(response) = &mut result
            && response.details.flushes_all()
        {
            let mut others = buckets_of_flushall(self);
            others.retain(|bucket| *bucket != self.bucket);
            let mut parts = Parts::default();
            parts.note_done();
            if let Err(error) = Box::pin(clear_buckets(self, others, parts, false)).await {
                let mut reply = Vec::new();
                Sink { out: &mut reply, is_resp3: false }.error(error_text(&error).as_bytes());
                response.reply = reply.into();
            }
        }
        self.write_response(result, is_write);
    }

    /// Writes the reply of the executor, and publishes the messages of its script.
    pub(crate) fn write_response(&mut self, result: Result<Response, Error>, is_write: bool) {
        let Response { reply, lookups, details } = match result {
            Ok(response) => response,
            Err(error) => return self.writer.error(error_text(&error)),
        };
        self.meter.ran = Duration::from_micros(details.ran_us);
        if !details.effects.is_empty() {
            self.note_effects(details.effects);
        }
        for (topic, message) in details.messages {
            // The channels count and log a refusal, and the script has its reply already.
            drop(self.node.channels().publish(topic, message));
        }
        if let Some(words) = &details.denied {
            login::denial(self, self.server.catalogue.find(words), words);
        }
        let mut script_calls = 0;
        for call in &details.calls {
            script_calls += call.count as usize;
            if let Some(spec) = self.server.catalogue.named(&call.name) {
                self.server.stats.add_from_script(spec.id, call.count, call.failed, call.rejected);
                if call.count > call.failed && spec.name.starts_with("flush") {
                    self.server.tracking.announce_flush();
                }
            }
        }
        if script_calls > 0 && self.observes_scripts() {
            let is_whole = details.trace.len() >= script_calls;
            self.pushes.script_trace = Some(ScriptTrace { calls: details.trace, is_whole });
        }
        self.writer.counts.add_reply(&reply, lookups);
        if self.has_room_to_copy(reply.len(), is_write) {
            if self.writer.out.is_empty() && reply.len() > SMALL_BYTES {
                self.writer.out = run_for(reply.len(), || reply.into());
            } else {
                run_for(reply.len(), || self.writer.out.extend_from_slice(&reply));
            }
            if let Some(unsent) = details.unsent {
                self.unsent.push((self.bucket, *unsent));
            }
        } else {
            self.write_no_room(is_write);
        }
    }

    /// Writes the last reply of a command that has blocked.
    pub(crate) fn end_block(&mut self, blocked: &Blocked, result: Result<Response, Error>) {
        let before = self.mark();
        self.write_response(result, true);
        self.track_write(blocked.spec, &blocked.command, false);
        self.forget_effects();
        if self.choices.reply_mode.is_silent() {
            self.drop_reply(before);
        }
        self.begin();
    }

    /// Makes the first attempt of a blocking command. No reply may be pending.
    pub(super) async fn begin_to_block(&mut self, spec: &'static Spec, command: &Command) {
        if let Err(refusal) = self.rules.place_of(keys(spec, command)) {
            return self.writer.error(refusal);
        }
        let wake_up = Internals::of(&self.node).waiter();
        let waiting = Waiting { wake_up: &wake_up, is_retry: false };
        let result = Response::only(self.attempt(spec, command, Some(waiting)).await);
        // The wait for the shard is no running time.
        self.meter.restart();
        match result {
            Ok(mut nothing) if nothing.is_blocked() => {
                let (timeout_ms, again) = nothing.details.blocked.take().unwrap_or_default();
                // The changes during the wait are those of other clients.
                self.end_own_writes();
                // A copy, because the arguments would keep the whole input buffer in memory.
                let command = copy(&again.map_or_else(|| command.clone(), Command::from_vec));
                self.blocked = Some(Box::new(Blocked { spec, command, wake_up, timeout_ms, nothing }));
            }
            result => self.write_response(result, true),
        }
    }

    fn attempt(&self, spec: &'static Spec, words: &[Bytes], waiting: Option<Waiting<'_>>) -> Call<Replies> {
        let key = keys(spec, words).next().cloned().unwrap_or_default();
        let reach = self.reach_of(self.rules.spans_shards && self.rules.shard_of(spec, words).is_err());
        self.send(key, Batch::of(CallKind { reach, ..self.call_for(spec, words, waiting) }, words))
    }

    #[inline]
    fn reach_of(&self, spans_shards: bool) -> Reach {
        match (self.rules.spans_shards, spans_shards) {
            (false, _) => Reach::OwnShard,
            (true, false) => Reach::AnyShard,
            (true, true) => Reach::SeveralShards,
        }
    }

    #[inline]
    fn call_for(&self, spec: &'static Spec, words: &[Bytes], waiting: Option<Waiting<'_>>) -> CallKind {
        let is_limited = spec.has_hidden_keys()
            && self.choices.login.limited().is_some_and(|caller| !caller.reads_all(self.bucket));
        let is_reported = self.transaction.reports_each_value;
        let reports_effects = self.is_own_write(spec, words);
        let is_no_touch = self.choices.is_no_touch;
        let is_plain = waiting.is_none() && !is_limited && !is_reported && !reports_effects && !is_no_touch;
        let task = (!is_plain).then(|| {
            let exempt_lists = waiting.and_then(|_| self.exempt_lists(spec, words));
            Box::new(Task::Command {
                waiter: waiting.map(|waiting| waiting.wake_up.waiter),
                is_retry: waiting.is_some_and(|waiting| waiting.is_retry),
                is_limited,
                is_reported,
                redelivers: exempt_lists.is_some(),
                exempt_lists: exempt_lists.unwrap_or_default(),
                reports_effects,
                is_no_touch,
            })
        });
        CallKind {
            task,
            spec: Some(spec),
            is_resp3: self.writer.is_resp3,
            // A waiter must run in the order of the writes, or it could miss the wake-up of one that is not committed yet.
            is_read: spec.has(READONLY) && waiting.is_none(),
            ..CallKind::default()
        }
    }
}
