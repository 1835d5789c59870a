//! The pipeline of a connection: the commands whose replies wait for other nodes, for the disk, or for earlier replies.
//!
//! Invariant: replies are written, and their commands completed, in the order of the commands.

use std::collections::VecDeque;
use std::mem::take;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use slipring_formats::resp::Command;
use slipring_model::{Error, limits};
use slipring_node::{Call, OpenSpan, RedisAnswer, RedisOutcome, Topic, Turn};
use slipring_service::{Lookup, RedisReply};
use slipring_tasks::{Company, let_others_run};
use tokio::time::Instant;

use super::batches::{BatchId, Batches, NextReply};
use super::fan_out::FanOut;
use super::request_memory::RequestMemory;
use super::route::InFlight;
use super::{SMALL_BYTES, Session};
use crate::executor::batch::Batch;
use crate::executor::replies::Response;
use crate::reader::{Parsed, WINDOW_COMMANDS_MAX};
use crate::reply;
use crate::spec::Spec;
use crate::spec::flags::{READONLY, WRITE};

/// An idle connection frees its queue if that has room for more replies.
const REPLIES_KEPT: usize = 32;
/// A pipeline with more requests that read starts without further input. Each may have a large reply that the client never takes.
const READS_AHEAD_MAX: usize = 32;

pub(super) struct Pipeline {
    /// Collects the requests that have not started. It runs before each wait for a reply.
    pub(super) requests: Turn<RedisOutcome>,
    replies: VecDeque<PendingReply>,
    /// The length of the last pipeline. The next one gets room for as many replies, because growth would copy them.
    usual_replies: usize,
    /// The source of the reply to the running command, if its handler has not written one.
    pub(super) deferred: Option<Source>,
    pub(super) in_flight: InFlight,
    pub(super) batches: Batches,
    pub(super) request_memory: RequestMemory,
    pub(super) uncounted: Vec<Uncounted>,
    /// The number of replies that a transaction has taken out of the queue. Their batches must stay.
    withheld: usize,
    /// The bytes of values and finished replies that wait.
    pub(super) value_bytes: usize,
    /// Whether other connections are usually ready together with this one.
    company: Company,
}

/// A command whose reply is not written yet.
pub(crate) struct PendingReply {
    source: Source,
    spec: &'static Spec,
    /// For `MONITOR`, tracking and the slow log. Empty if a batch has them.
    words: Command,
    began: Instant,
    span: Option<Box<OpenSpan>>,
    fate: Fate,
    /// Whether to drop the reply, as for `CLIENT REPLY OFF`.
    is_hidden: bool,
    /// Whether the client caches the keys that the command reads.
    is_tracked: bool,
}

/// What has become of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Ran,
    /// It was rejected, or queued for `EXEC`.
    NotRun,
    /// It was a part of a transaction that has failed.
    Discarded,
}

/// Where a reply comes from.
pub(super) enum Source {
    /// It is finished, and waits for earlier replies.
    Written {
        reply: Vec<u8>,
        has_failed: bool,
    },
    Service(RedisAnswer),
    FanOut(FanOut),
    /// The rest of a large array.
    Elements(std::vec::IntoIter<RedisOutcome>),
    /// The next reply of a batch for the executor. `index` is that of its command.
    Batch {
        id: BatchId,
        index: usize,
        is_write: bool,
    },
    /// A reply that has left its batch, and may need a wait before it is written.
    Taken {
        result: Box<Result<Response, Error>>,
        is_write: bool,
    },
    /// The start of the reply to EXEC. If it succeeds, `replies` replies follow. Until then, the `bytes` of its queue count.
    Exec {
        outcome: Call<()>,
        replies: usize,
        bytes: usize,
    },
    /// A message that leaves once the earlier commands have their replies.
    Publication {
        topic: Topic,
        message: Bytes,
    },
    /// Other nodes count the receivers of a message of size `bytes`.
    Receivers {
        count: Count,
        bytes: usize,
    },
}

/// The number of a message's receivers.
pub(super) type Count = Pin<Box<dyn Future<Output = u64> + Send + Sync>>;

/// A gap among the written replies, for a number of receivers that other nodes still count.
pub(super) struct Uncounted {
    pub(super) offset: usize,
    pub(super) count: Count,
    pub(super) message_bytes: usize,
}

impl PendingReply {
    /// Notes that its transaction has failed. It is still settled, so that its memory is released.
    pub(super) fn discard(&mut self) {
        self.fate = Fate::Discarded;
        self.is_hidden = true;
    }
}

impl Pipeline {
    pub(super) fn new(requests: Turn<RedisOutcome>) -> Self {
        Self {
            requests,
            replies: VecDeque::new(),
            usual_replies: 0,
            deferred: None,
            in_flight: InFlight::default(),
            batches: Batches::default(),
            request_memory: RequestMemory::default(),
            uncounted: Vec::new(),
            withheld: 0,
            value_bytes: 0,
            company: Company::default(),
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.replies.len()
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.replies.len() >= limits::PIPELINE_IN_FLIGHT_MAX
            || self.value_bytes >= limits::REPLY_BYTES_MAX
            || self.request_memory.is_full()
    }

    /// Lets the reply to the running command come later.
    #[inline(always)]
    pub(super) fn defer(&mut self, source: Source) {
        assert!(self.deferred.is_none(), "a command has one reply");
        self.deferred = Some(source);
    }

    /// Subtracts values that were written or dropped.
    pub(super) fn release(&mut self, bytes: usize) {
        self.value_bytes = self.value_bytes.saturating_sub(bytes);
    }

    /// Takes the last reply out of the pipeline. Its bytes still count.
    pub(super) fn withhold_last(&mut self) -> Option<PendingReply> {
        self.replies.pop_back().inspect(|_| self.withheld += 1)
    }

    pub(super) fn hide_last(&mut self) {
        if let Some(last) = self.replies.back_mut() {
            last.is_hidden = true;
        }
    }

    /// Keeps the span of a transaction until its last reply is written.
    pub(super) fn attach_span(&mut self, span: OpenSpan) {
        if let Some(last) = self.replies.back_mut() {
            last.span = Some(Box::new(span));
        }
    }
}

/// Whether the key-value service has found a key that it cannot use, for a command that works on any type.
#[inline(always)]
pub(super) fn has_met_collection(spec: &Spec, result: &Result<RedisOutcome, Error>) -> bool {
    spec.is_of_any_kind()
        && matches!(
            result,
            Ok(RedisOutcome { reply: RedisReply::Error(_), lookup: Some(Lookup::Found { .. }) })
        )
}

impl Session {
    /// Adds the running command to the pipeline, with its deferred reply.
    #[inline]
    pub(super) fn enqueue(&mut self, command: &mut Parsed, fate: Fate, span: Option<Box<OpenSpan>>) {
        let is_tracked = self.tracks_reads();
        if self.pipeline.replies.capacity() == 0 {
            self.pipeline.replies.reserve(self.pipeline.usual_replies);
        }
        self.pipeline.replies.push_back(PendingReply {
            source: self.pipeline.deferred.take().expect("the command has deferred its reply"),
            spec: command.spec,
            words: take(&mut command.words),
            began: self.meter.last,
            span,
            fate,
            is_hidden: self.choices.reply_mode.is_silent(),
            is_tracked,
        });
    }

    /// Returns a withheld reply to the pipeline.
    pub(crate) fn requeue(&mut self, reply: PendingReply) {
        self.pipeline.withheld -= 1;
        self.pipeline.replies.push_back(reply);
        // The messages of a script leave with its reply, and a later `PUBLISH` must not overtake them.
        self.pipeline.in_flight.is_sealed = true;
    }

    /// Puts the start of the reply to EXEC before the replies to its commands.
    pub(super) fn insert_exec(&mut self, at: usize, source: Source, began: Instant, is_hidden: bool) {
        let spec = self.server.catalogue.command(b"EXEC").expect("EXEC has begun the transaction");
        self.meter.command = Some(spec);
        let words = Command::new();
        let reply = PendingReply {
            source,
            spec,
            words,
            began,
            span: None,
            fate: Fate::NotRun,
            is_hidden,
            is_tracked: false,
        };
        self.pipeline.replies.insert(at, reply);
    }

    /// Whether further commands could share the commit of the pending ones.
    pub(crate) fn gains_from_more_commands(&self) -> bool {
        let pipeline = &self.pipeline;
        let is_own_read =
            |reply: &&PendingReply| reply.spec.has(READONLY) && !matches!(reply.source, Source::Batch { .. });
        !pipeline.is_empty()
            && pipeline.in_flight.is_ordered()
            && !pipeline.in_flight.is_sealed
            && !pipeline.is_full()
            && pipeline.replies.iter().filter(is_own_read).count() + pipeline.batches.reading()
                <= READS_AHEAD_MAX
    }

    pub(crate) fn has_pending_replies(&self) -> bool {
        !self.pipeline.is_empty()
    }

    /// Lets the other ready connections run before this one sends finished replies. So the replies of all leave in a row, and the
    /// system wakes a client with many connections only once.
    pub(crate) async fn yield_before_sending(&mut self) {
        if self.has_pending_replies() || !(1..=SMALL_BYTES).contains(&self.writer.out.len()) {
            return;
        }
        let before = self.server.finished_batches.fetch_add(1, Relaxed);
        if self.pipeline.company.try_next() {
            let_others_run().await;
            self.pipeline.company.note(self.server.finished_batches.load(Relaxed) != before.wrapping_add(1));
        }
    }

    /// Starts the pending requests together with those of other connections. All replies must be settled before the next command.
    ///
    /// Returns `false` if [`Self::start_shared`] must follow.
    #[inline]
    pub(crate) fn start_requests(&mut self) -> bool {
        self.pipeline.usual_replies = self.pipeline.replies.len().min(limits::PIPELINE_IN_FLIGHT_MAX);
        self.submit_batches();
        let is_alone = !self.pipeline.requests.may_share();
        if is_alone {
            self.pipeline.requests.run();
        }
        is_alone
    }

    pub(crate) async fn start_shared(&mut self) {
        self.pipeline.requests.run_shared().await;
    }

    /// Frees what the pending commands have held. The pipeline must be empty.
    pub(crate) fn end_pipeline(&mut self) {
        self.recount();
        self.pipeline.requests.run();
        self.pipeline.requests.make_way();
        self.pipeline.in_flight.clear();
        if self.pipeline.withheld == 0 {
            self.pipeline.batches.clear();
        }
        if self.pipeline.replies.capacity() > REPLIES_KEPT {
            self.pipeline.replies.shrink_to_fit();
        }
        if !self.transaction.is_running() {
            self.pipeline.request_memory = RequestMemory::default();
            self.end_tracked_commands();
        }
    }

    /// Writes the first replies as far as they have arrived in their batches, and need no more than a copy.
    #[inline]
    pub(crate) fn settle_plain(&mut self) {
        if !self.server.monitors.is_empty() || !self.server.tracking.is_empty() {
            return;
        }
        let output_max = self.writer.out.len() + SMALL_BYTES;
        let mut cohort = None;
        while let Some(&PendingReply {
            source: Source::Batch { id, index, .. },
            spec,
            began,
            span: None,
            fate: Fate::Ran,
            is_hidden: false,
            ..
        }) = self.pipeline.replies.front()
            && self.writer.out.len() <= output_max
        {
            let errors = self.writer.counts.error_count;
            if !self.write_plain_of_batch(id) {
                break;
            }
            self.pipeline.replies.pop_front();
            if self.writer.counts.error_count > errors {
                self.server.stats.fail(spec.id);
            }
            self.writer.counts.expires_at = None;
            if let Some(ran) = self.count_pending(&mut cohort, spec, began) {
                let batch = self.pipeline.batches.commands(id);
                self.log_slow(spec, batch.words(index), ran);
            }
        }
        self.end_cohort(&mut cohort);
    }

    /// The batch that the first reply waits for, if that is with its shard.
    #[inline]
    pub(crate) fn awaited_batch(&mut self) -> Option<BatchId> {
        let Source::Batch { id, .. } = self.pipeline.replies.front()?.source else { return None };
        self.pipeline.batches.is_lent(id).then_some(id)
    }

    /// Waits for some of the first replies, and writes them.
    pub(crate) async fn settle_some(&mut self) {
        let output_max = self.writer.out.len() + SMALL_BYTES;
        let mut cohort = None;
        let mut batch: Option<(BatchId, Batch)> = None;
        for _ in 0..WINDOW_COMMANDS_MAX {
            let Some(mut reply) = self.pipeline.replies.pop_front() else { break };
            let before = self.mark();
            let mut has_failed = matches!(reply.source, Source::Written { has_failed: true, .. });
            let kept_counts =
                (reply.fate == Fate::Discarded).then(|| Box::new(take(&mut self.writer.counts)));
            let words = match reply.source {
                Source::Batch { id, index, .. } => {
                    batch.take_if(|(last, _)| *last != id);
                    batch.get_or_insert_with(|| (id, self.pipeline.batches.commands(id))).1.words(index)
                }
                _ => reply.words.as_slice(),
            };
            let mut rest = None;
            if !self.try_write(&mut reply.source, reply.spec, reply.fate, reply.is_hidden) {
                let is_exec = matches!(reply.source, Source::Exec { .. });
                rest = self.wait_and_write(reply.source, reply.spec, words, reply.began).await;
                if is_exec {
                    self.measure_pending_exec(reply.spec, reply.began);
                }
                self.end_cohort(&mut cohort);
            }
            has_failed |= self.writer.counts.error_count > before.errors;
            if let Some(counts) = kept_counts {
                self.writer.counts = *counts;
                self.track_write(reply.spec, words, true);
            } else if reply.fate == Fate::Ran {
                let expires_at = self.writer.counts.expires_at;
                self.complete(reply.spec, words, has_failed, reply.span.take());
                if self.pushes.script_trace.is_some() {
                    self.writer.counts.expires_at = expires_at;
                    self.complete_script(reply.spec, words, reply.is_tracked);
                }
                if let Some(ran) = self.count_pending(&mut cohort, reply.spec, reply.began) {
                    self.log_slow(reply.spec, words, ran);
                }
            }
            if reply.is_hidden {
                self.writer.out.truncate(before.written);
            }
            if let Some(source) = rest {
                self.pipeline.replies.push_front(PendingReply {
                    source,
                    words: Command::new(),
                    fate: Fate::NotRun,
                    ..reply
                });
                // Each element of a large array is a step of the time slice.
                break;
            }
            if self.writer.out.len() > output_max {
                break;
            }
        }
        self.end_cohort(&mut cohort);
        self.recount();
        self.time_slice.step().await;
    }

    /// Writes a reply of the usual kinds if it has arrived. Returns whether it did.
    #[inline]
    fn try_write(&mut self, source: &mut Source, spec: &Spec, fate: Fate, is_hidden: bool) -> bool {
        match source {
            Source::Service(RedisAnswer::Posted(ticket)) => {
                let Some(result) = self.pipeline.requests.mailbox().try_take(ticket) else { return false };
                if has_met_collection(spec, &result) {
                    *source = Source::Service(RedisAnswer::Ready(result));
                    return false;
                }
                self.write_outcome(result, spec.has(WRITE));
            }
            &mut Source::Batch { id, is_write, .. } => match self.try_next_of_batch(id) {
                NextReply::Written => {}
                NextReply::Missing => return false,
                NextReply::Taken(result) if matches!(&*result, Ok(response) if response.details.flushes()) => {
                    *source = Source::Taken { result, is_write };
                    return false;
                }
                NextReply::Taken(result) => self.write_response(*result, is_write),
            },
            Source::Publication { topic, message } => {
                self.pipeline.release(message.len());
                if fate != Fate::Discarded {
                    self.publish_in_turn(topic.clone(), take(message), is_hidden);
                }
            }
            Source::Written { reply, .. } => {
                self.pipeline.release(reply.len());
                self.writer.out.extend_from_slice(reply);
            }
            _ => return false,
        }
        true
    }

    /// Waits for a reply and writes it. Returns the rest of a reply that is written in parts.
    async fn wait_and_write(
        &mut self,
        source: Source,
        spec: &'static Spec,
        words: &[Bytes],
        began: Instant,
    ) -> Option<Source> {
        match source {
            Source::Written { .. } | Source::Publication { .. } => unreachable!("this reply needs no wait"),
            Source::Exec { outcome, replies, bytes } => {
                match outcome.await {
                    Ok(()) => self.writer.array(replies),
                    Err(error) => {
                        self.write_failed_exec(&error);
                        for reply in self.pipeline.replies.iter_mut().take(replies) {
                            reply.discard();
                        }
                    }
                }
                self.pipeline.release(bytes);
            }
            Source::Service(answer) => {
                let result = answer.wait(self.pipeline.requests.mailbox()).await;
                if has_met_collection(spec, &result) && self.rules.has_executor() {
                    // The key is still busy, so no later command has used it.
                    Box::pin(self.execute_alone(spec, words)).await;
                } else {
                    self.write_outcome(result, spec.has(WRITE));
                }
            }
            Source::FanOut(fan_out) => return self.write_fan_out(spec, fan_out).await,
            Source::Elements(mut rest) => {
                let outcome = rest.next()?;
                self.pipeline.release(outcome.reply.held_bytes());
                reply::write(Ok(outcome), &mut self.writer);
                return Some(Source::Elements(rest));
            }
            Source::Batch { id, is_write, .. } => loop {
                self.wait_for_batch(id).await;
                match self.try_next_of_batch(id) {
                    NextReply::Written => break,
                    NextReply::Missing => {}
                    NextReply::Taken(result) => break self.finish_response(*result, is_write, began).await,
                }
            },
            Source::Taken { result, is_write } => self.finish_response(*result, is_write, began).await,
            Source::Receivers { count, bytes } => {
                let count = count.await;
                self.pipeline.release(bytes);
                self.writer.integer(count as i64);
            }
        }
        None
    }
}
