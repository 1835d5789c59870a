//! Commands of a service with several keys, such as `MSET`: one request for each key, and one reply to all of them.
//!
//! Invariant: in a strong bucket, the requests form a transaction, so no client sees a part of a command.

use std::collections::BTreeMap;
use std::slice::ChunksExact;

use bytes::Bytes;
use slipring_kv::MultiSet;
use slipring_model::{BucketId, Error, ErrorKind, Parts, limits};
use slipring_node::{Internals, RedisAnswer, RedisOutcome, RedisTarget, ServiceCommand, add_transaction};
use slipring_service::RedisReply;

use super::pipeline::Source;
use super::request_memory::REQUESTS_AT_ONCE;
use super::rules::BucketRules;
use super::{SMALL_BYTES, Session, wrong_arity};
use crate::reply::{self, error_text};
use crate::spec::flags::{Combination, WRITE};
use crate::spec::{Spec, keys, requests};

/// The same limit on a busy node.
const REQUESTS_AT_ONCE_IF_BUSY: usize = 32;
/// A read of more keys than this first fetches a sample, to learn the size of their values.
const UNSAMPLED_KEYS_MAX: usize = 128;
const SAMPLE_KEYS: usize = 8;
/// The approximate bytes that a command asks for at a time, once it knows the size of its values. Replicas hash each value, and their
/// other messages wait for that.
const WINDOW_BYTES: usize = 4 * 1024 * 1024;

/// The answers to the requests of one command.
pub(super) struct FanOut {
    answers: Vec<RedisAnswer>,
    /// The first answers, up to this number, are ready.
    ready: usize,
    /// The index of each answer for a repeated key, with the index of the answer that it copies.
    repeats: Vec<(usize, usize)>,
    /// Whether the requests change all their keys or none.
    is_all_or_none: bool,
    /// Whether some answer was not ready at once.
    is_pending: bool,
}

impl FanOut {
    fn of(answers: Vec<RedisAnswer>) -> Self {
        Self { answers, ready: 0, repeats: Vec::new(), is_all_or_none: false, is_pending: false }
    }

    /// Gives repeated keys their answers, once all others are ready.
    fn copy_repeats(&mut self) {
        for &(index, first) in &self.repeats {
            if let Ok([answer, RedisAnswer::Ready(Ok(outcome))]) =
                self.answers.get_disjoint_mut([index, first])
            {
                *answer = RedisAnswer::Ready(Ok(RedisOutcome {
                    reply: outcome.reply.clone(),
                    lookup: outcome.lookup,
                }));
            }
        }
    }

    /// The number of keys to read next, judged by the last `count` answers. `None` if the read has failed.
    fn next_window(&self, count: usize) -> Option<usize> {
        let mut bytes = 1;
        for answer in self.answers.iter().rev().take(count) {
            let RedisAnswer::Ready(Ok(outcome)) = answer else { return None };
            bytes += outcome.reply.held_bytes();
        }
        Some((WINDOW_BYTES.saturating_mul(count) / bytes).clamp(1, REQUESTS_AT_ONCE))
    }
}

impl Session {
    /// Starts a command with one request for each key.
    pub(super) async fn fan_out(&mut self, spec: &Spec, service: &ServiceCommand, words: &[Bytes]) {
        let mut requests = requests(spec, words);
        let with_options: Vec<Bytes>;
        if spec.facts.is_msetex {
            let options = match MultiSet::read(words.get(1..).unwrap_or_default(), self.node.wall_ms()) {
                Ok(set) => set.options(),
                Err(reply) => {
                    return reply::write(Ok(RedisOutcome { reply, lookup: None }), &mut self.writer);
                }
            };
            with_options = requests.flat_map(|pair| pair.iter().chain(&options)).cloned().collect();
            requests = with_options.chunks_exact(2 + options.len());
        }
        if !requests.remainder().is_empty() {
            return self.writer.error(wrong_arity(&spec.name));
        }
        if keys(spec, words).any(|key| key.len() > limits::KEY_BYTES_MAX) {
            // The request of that key would fail only after those of other keys have run.
            return self.writer.error("ERR the key is longer than 4096 bytes");
        }
        self.submit_earlier_batches();
        let own_bucket = Internals::of(&self.node).bucket_instead(service, self.bucket);
        if spec.is_all_or_none(words) {
            return match self.find_bucket(service, own_bucket).await {
                Ok(bucket) => self.request_all_or_none(bucket, spec, service, requests),
                Err(error) => self.writer.error(error_text(&error)),
            };
        }
        let (mut is_atomic, mut spans_shards) = (false, false);
        if requests.len() > 1
            && own_bucket.is_none()
            && self.transaction.collected.is_none()
            && self.rules.is_atomic
        {
            // Any replica may answer a stale read, but only a leader can lock.
            let is_stale_read = !spec.has(WRITE) && self.choices.options.read_acks == Some(1);
            match self.rules.place_of(keys(spec, words)) {
                Err(refusal) if spec.has(WRITE) => return self.writer.error(refusal),
                Err(_) => {}
                Ok(place) => {
                    spans_shards = place.spans_shards;
                    is_atomic = !(spans_shards && is_stale_read);
                }
            }
        }
        if is_atomic {
            self.transaction.collected = Some(self.node.transaction(self.bucket).with(self.choices.options));
        }
        let mut fan_out = self.request_each(spec, service, requests.clone()).await;
        if let Some(transaction) = self.transaction.collected.take_if(|_| is_atomic) {
            add_transaction(&mut self.pipeline.requests, transaction);
        }
        // A read that is too large for a transaction across shards goes key by key. No later command may overtake that.
        if is_atomic && spans_shards && !spec.has(WRITE) {
            self.pipeline.requests.run();
            self.collect_answers(&mut fan_out, false).await;
            if fan_out.answers.iter().all(
                |answer| matches!(answer, RedisAnswer::Ready(Err(error)) if error.kind == ErrorKind::Invalid),
            ) {
                fan_out = self.request_each(spec, service, requests).await;
            }
        }
        // Values that are many bytes together are written one after another, as fast as the client takes them.
        if fan_out.is_pending || self.pipeline.value_bytes > SMALL_BYTES {
            return self.pipeline.defer(Source::FanOut(fan_out));
        }
        let rest = self.write_fan_out(spec, fan_out).await;
        assert!(rest.is_none(), "a small reply is written at once");
    }

    /// The selected bucket, or the service's own one, which may have to be created first.
    async fn find_bucket(&mut self, service: &ServiceCommand, own: Option<&str>) -> Result<BucketId, Error> {
        let Some(name) = own else { return Ok(self.bucket) };
        // Earlier commands must not wait for the creation.
        self.pipeline.requests.run();
        let bucket = Internals::of(&self.node).bucket_for(service.service, name).await?;
        bucket.ok_or_else(|| Error::unavailable("the bucket of the service is missing; nothing was done"))
    }

    /// Submits one request for each key, in short time slices.
    async fn request_each(
        &mut self,
        spec: &Spec,
        service: &ServiceCommand,
        requests: ChunksExact<'_, Bytes>,
    ) -> FanOut {
        let mut fan_out = FanOut::of(Vec::with_capacity(requests.len()));
        let is_write = spec.has(WRITE);
        // The requests of a transaction run only after the last one was added.
        let may_wait = self.transaction.collected.is_none();

        let is_sampled = !is_write && requests.len() > UNSAMPLED_KEYS_MAX;
        let mut window = if is_sampled { SAMPLE_KEYS } else { REQUESTS_AT_ONCE };
        let mut first_indexes = BTreeMap::new();
        for (index, arguments) in requests.enumerate() {
            // Each request reads a whole value, and no growing reply would stop a count that repeats a large key.
            if is_sampled && spec.facts.counts_keys {
                let first = *first_indexes.entry(arguments).or_insert(index);
                if first < index {
                    fan_out.repeats.push((index, first));
                    fan_out.answers.push(placeholder());
                    self.time_slice.step().await;
                    continue;
                }
            }
            if fan_out.is_pending && may_wait {
                let running = fan_out.answers.len() - fan_out.ready;
                let is_full = running >= window
                    || running >= REQUESTS_AT_ONCE_IF_BUSY && Internals::of(&self.node).is_load_high();
                // A write that is refused once runs later. So a second write to its key must wait for it.
                if is_full
                    || is_write && arguments.first().is_some_and(|key| self.pipeline.in_flight.is_busy(key))
                {
                    self.pipeline.requests.run();
                    self.collect_answers(&mut fan_out, is_write).await;
                    if !is_write {
                        let Some(next) = fan_out.next_window(running) else { break };
                        window = next;
                    }
                }
            }
            let answer = match self.request(spec, service, arguments) {
                RedisAnswer::Ready(result) => {
                    RedisAnswer::Ready(result.and_then(|outcome| self.counted(outcome, is_write)))
                }
                pending => {
                    fan_out.is_pending = true;
                    self.note_request(spec, arguments);
                    pending
                }
            };
            fan_out.answers.push(answer);
            // The reply is this error in any case, and each further key would cost a read.
            if !is_write && matches!(fan_out.answers.last(), Some(RedisAnswer::Ready(Err(_)))) {
                break;
            }
            self.time_slice.step().await;
        }
        fan_out
    }

    /// Submits one request for each key, and changes all keys or none.
    fn request_all_or_none(
        &mut self,
        bucket: BucketId,
        spec: &Spec,
        service: &ServiceCommand,
        requests: ChunksExact<'_, Bytes>,
    ) {
        // Of two requests for one key, the last one counts. It takes the place of the first, whose key selects the pipeline.
        let mut by_key = BTreeMap::<&Bytes, (usize, &[Bytes])>::new();
        for (at, arguments) in requests.enumerate() {
            if let Some(key) = arguments.first() {
                by_key.entry(key).or_insert((at, arguments)).1 = arguments;
            }
        }
        if let Err(refusal) = BucketRules::of(&self.node, bucket, self.view).place_of(by_key.keys().copied())
        {
            return self.writer.error(refusal);
        }
        let in_order: BTreeMap<usize, &[Bytes]> = by_key.into_values().collect();
        let options = self.choices.options;
        // Only the EXEC of a strong bucket collects such a command, and it becomes a part of that transaction.
        let mut own = None;
        let transaction = match &mut self.transaction.collected {
            Some(outer) => outer,
            None => own.insert(self.node.transaction(bucket).with(options).all_or_none()),
        };
        let mut answers = Vec::with_capacity(in_order.len());
        for arguments in in_order.values() {
            let target =
                RedisTarget { bucket, options: &options, transaction: Some(&mut *transaction), turn: None };
            match Internals::of(&self.node).call_redis(service, target, arguments) {
                // The arguments are wrong, so nothing runs.
                RedisAnswer::Ready(refused) => {
                    transaction.remove_last(answers.len());
                    return reply::write(refused, &mut self.writer);
                }
                pending => answers.push(pending),
            }
        }
        if let Some(own) = own {
            add_transaction(&mut self.pipeline.requests, own);
        } else if let Some(outer) = &mut self.transaction.collected {
            outer.group_last(answers.len());
        }
        for arguments in in_order.values() {
            self.note_request(spec, arguments);
        }
        self.pipeline.defer(Source::FanOut(FanOut { is_all_or_none: true, ..FanOut::of(answers) }));
    }

    /// Counts the memory of an answer, if there is enough for it.
    fn counted(&mut self, outcome: RedisOutcome, is_write: bool) -> Result<RedisOutcome, Error> {
        let bytes = outcome.reply.held_bytes();
        self.pipeline.value_bytes += bytes;
        if bytes == 0 || self.has_room_for_reply(is_write && bytes > SMALL_BYTES) {
            return Ok(outcome);
        }
        self.pipeline.release(bytes);
        Err(self.no_room(is_write))
    }

    /// Waits for the answers to the requests so far, which must have started.
    async fn collect_answers(&mut self, fan_out: &mut FanOut, is_write: bool) {
        for answer in fan_out.answers.iter_mut().skip(fan_out.ready) {
            if !matches!(answer, RedisAnswer::Ready(_)) {
                let result =
                    std::mem::replace(answer, placeholder()).wait(self.pipeline.requests.mailbox()).await;
                *answer = RedisAnswer::Ready(result.and_then(|outcome| self.counted(outcome, is_write)));
            }
            self.time_slice.step().await;
        }
        fan_out.ready = fan_out.answers.len();
    }

    /// Waits for all answers, and writes the reply in short time slices. Returns the elements of a large array instead of writing them.
    pub(super) async fn write_fan_out(&mut self, spec: &Spec, mut fan_out: FanOut) -> Option<Source> {
        self.collect_answers(&mut fan_out, spec.has(WRITE)).await;
        fan_out.copy_repeats();
        let ready = |answer| if let RedisAnswer::Ready(result) = answer { Some(result) } else { None };
        let results: Vec<_> = fan_out.answers.into_iter().filter_map(ready).collect();
        let bytes: usize = results.iter().flatten().map(|outcome| outcome.reply.held_bytes()).sum();
        let combination = spec.combination();
        let may_fail_in_part = spec.has(WRITE) && !fan_out.is_all_or_none;
        let checked = if may_fail_in_part { check_parts(&results, combination) } else { Ok(()) };
        match checked.and_then(|()| results.into_iter().collect::<Result<Vec<_>, _>>()) {
            Err(error) => self.writer.error(error_text(&error)),
            Ok(outcomes) if combination != Combination::Array => {
                reply::write_combined(&outcomes, combination, &mut self.writer);
            }
            Ok(outcomes) => {
                self.writer.array(outcomes.len());
                if bytes > SMALL_BYTES {
                    return Some(Source::Elements(outcomes.into_iter()));
                }
                for outcome in outcomes {
                    reply::write(Ok(outcome), &mut self.writer);
                    self.time_slice.step().await;
                }
            }
        }
        self.pipeline.release(bytes);
        None
    }
}

fn placeholder() -> RedisAnswer {
    RedisAnswer::Ready(Ok(RedisOutcome { reply: RedisReply::Null, lookup: None }))
}

/// Fails with an unknown outcome if some requests of a write have failed, and others may have had an effect.
fn check_parts(results: &[Result<RedisOutcome, Error>], combination: Combination) -> Result<(), Error> {
    let is_done = |outcome: &RedisOutcome| !matches!(outcome.reply, RedisReply::Error(_));
    let has_effect = |result: &Result<RedisOutcome, Error>| {
        result.as_ref().map_or_else(|error| error.kind == ErrorKind::OutcomeUnknown, is_done)
    };
    if !results.iter().any(has_effect) {
        return Ok(());
    }
    let mut parts = Parts::default();
    for result in results {
        match result {
            // An array shows the error of a service at the place of its key.
            Ok(RedisOutcome { reply: RedisReply::Error(_), .. }) if combination == Combination::Array => {}
            Ok(RedisOutcome { reply: RedisReply::Error(text), .. }) => {
                parts.note_error(Error::new(ErrorKind::Invalid, text.clone()));
            }
            Ok(_) => parts.note_done(),
            Err(error) => parts.note_error(error.clone()),
        }
    }
    parts.outcome("keys")
}
