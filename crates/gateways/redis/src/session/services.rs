//! Commands that are one request to a service, and their replies.

use bytes::Bytes;
use slipring_model::{Error, limits};
use slipring_node::{Arrival, Internals, RedisAnswer, RedisOutcome, RedisTarget, RedisTurn, ServiceCommand};
use slipring_service::RedisReply;
use slipring_tasks::run_for;

use super::pipeline::{Source, has_met_collection};
use super::{SMALL_BYTES, Session};
use crate::reader::Parsed;
use crate::reply;
use crate::spec::flags::WRITE;
use crate::spec::{Spec, keys, one_request};

impl Session {
    /// Starts a command that is one request. `arrival` is that of the burst.
    #[inline(always)]
    pub(super) fn call_service(
        &mut self,
        service: &ServiceCommand,
        command: &Parsed,
        arrival: &mut Option<Arrival>,
    ) {
        let spec = command.spec;
        self.submit_earlier_batches();
        if spec.is_one_request() {
            return self.call_with_all_keys(service, command);
        }
        let arguments = command.words.get(spec.keys.first as usize..).unwrap_or_default();
        let answer = if command.is_small && !self.transaction.is_running() {
            // The connection has looked for a stall just before the burst, and the request's deadline counts from its arrival.
            let arrival = match arrival {
                Some(known) => known,
                None => arrival.insert(self.pipeline.requests.arrival()),
            };
            let turn =
                Some(RedisTurn { turn: &mut self.pipeline.requests, arrival, position: command.position });
            let target =
                RedisTarget { bucket: self.bucket, options: &self.choices.options, transaction: None, turn };
            Internals::of(&self.node).call_redis(service, target, arguments)
        } else {
            self.request(spec, service, arguments)
        };
        match answer {
            RedisAnswer::Ready(result) if !has_met_collection(spec, &result) => {
                self.write_outcome(result, spec.has(WRITE))
            }
            pending => {
                self.note_request(spec, arguments);
                self.pipeline.defer(Source::Service(pending));
            }
        }
    }

    fn call_with_all_keys(&mut self, service: &ServiceCommand, command: &Parsed) {
        let Parsed { spec, words, .. } = command;
        if let Err(refusal) = self.rules.place_of(keys(spec, words)) {
            return self.writer.error(refusal);
        }
        match self.request(spec, service, &one_request(spec, words)) {
            RedisAnswer::Ready(result) => self.write_outcome(result, spec.has(WRITE)),
            pending => {
                for key in keys(spec, words) {
                    self.note_request(spec, std::slice::from_ref(key));
                }
                self.pipeline.defer(Source::Service(pending));
            }
        }
    }

    /// Submits a request of any size, or adds it to the collected transaction. The arguments begin with the key.
    pub(super) fn request(
        &mut self,
        spec: &Spec,
        service: &ServiceCommand,
        arguments: &[Bytes],
    ) -> RedisAnswer {
        // The request of an earlier key may have waited for a hung disk.
        if spec.has(WRITE)
            && (self.staleness.is_stale() || self.staleness.has_new_stall(&self.node))
            && let Err(error) = self.staleness.check_write(&self.node)
        {
            self.transaction.refuse_step(&error);
            return RedisAnswer::Ready(Err(error));
        }
        let bytes = arguments.iter().map(Bytes::len).sum();
        // A large request would delay the others in its message. But only the request batch keeps the order within a shard.
        let joins_batch = bytes <= limits::BATCH_ITEM_BYTES_MAX || self.destination(spec).is_ordered;
        if !joins_batch {
            self.pipeline.requests.run();
        }
        let arrival = &self.pipeline.requests.arrival();
        let target = RedisTarget {
            bucket: self.bucket,
            options: &self.choices.options,
            transaction: self.transaction.collected.as_mut(),
            turn: joins_batch.then_some(RedisTurn {
                turn: &mut self.pipeline.requests,
                arrival,
                position: None,
            }),
        };
        run_for(bytes, || Internals::of(&self.node).call_redis(service, target, arguments))
    }

    /// Notes a pending request, whose key is the first of its arguments.
    #[inline(always)]
    pub(super) fn note_request(&mut self, spec: &Spec, arguments: &[Bytes]) {
        let destination = self.destination(spec);
        if let Some(key) = arguments.first() {
            self.pipeline.in_flight.add(destination, key, None);
        }
    }

    /// Writes the reply to one request.
    #[inline(always)]
    pub(super) fn write_outcome(&mut self, result: Result<RedisOutcome, Error>, is_write: bool) {
        match &result {
            Ok(outcome) if !self.has_room_to_copy(outcome.reply.held_bytes(), is_write) => {
                self.write_no_room(is_write)
            }
            // Redis counts no hit for a write that finds a key of another type.
            Ok(RedisOutcome { reply: RedisReply::Error(text), .. }) if is_write => {
                self.writer.error(text.as_ref())
            }
            _ => reply::write(result, &mut self.writer),
        }
    }

    /// Counts a large reply and its copy in the buffer, before the copy exists. The connection holds this memory until it next
    /// counts its buffers.
    #[inline(always)]
    pub(crate) fn has_room_to_copy(&mut self, bytes: usize, is_write: bool) -> bool {
        if bytes <= SMALL_BYTES {
            return true;
        }
        self.pipeline.value_bytes += 2 * bytes;
        let has_room = self.has_room_for_reply(is_write);
        self.pipeline.release(2 * bytes);
        has_room
    }

    #[cold]
    pub(crate) fn write_no_room(&mut self, is_write: bool) {
        self.writer.error(reply::error_text(&self.no_room(is_write)));
    }
}
