//! Replies that wait for earlier replies, or for other nodes.

use std::collections::{HashSet, VecDeque};
use std::hash::BuildHasher;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use foldhash::fast::RandomState;
use slipring_model::{Error, ErrorKind, Parts, limits};
use slipring_node::{Call, OpenSpan, RedisAnswer, RedisOutcome, Ticket, Turn};
use slipring_service::RedisReply;
use slipring_tasks::{Company, let_others_run};
use tokio::time::Instant;

use super::batches::Batches;
use super::fan_out::FanOut;
use super::meter::Run;
use super::posted::Posted;
use super::{SMALL_BYTES, Session, meter};
use crate::executor::message::Response;
use crate::reply::{self, error_text};
use crate::spec::Spec;
use crate::spec::flags::{ALL_OR_NONE, Combination, WRITE};

/// A connection keeps the memory for so many keys of pending requests.
const KEYS_KEPT: usize = 112;

/// Whether the key-value service has refused a command for keys of any kind, because its key is a collection.
#[inline]
pub(super) fn has_met_collection(spec: &Spec, result: &Result<RedisOutcome, Error>) -> bool {
    matches!(result, Ok(RedisOutcome { reply: RedisReply::Error(text), .. }) if text == slipring_kv::WRONG_TYPE)
        && spec.is_of_any_kind()
}

/// The unwritten replies of one connection, in the order of their commands. The first one waits for other nodes.
pub(super) struct Waiting {
    /// Pending requests that have not started. It runs before each wait for a reply.
    pub(super) turn: Turn<RedisOutcome>,
    /// Whether other connections are usually ready together with this one.
    company: Company,
    replies: VecDeque<Reply>,
    pub(super) batches: Batches,
    pub(super) fan_out: FanOut,
    /// The number of commands in all [`Content::Posted`].
    posted: usize,
    /// The bytes of finished replies in the queue.
    reply_bytes: usize,
    /// The bytes of values for unfinished replies.
    pub(super) value_bytes: usize,
    /// The hashes of the keys of pending requests. Two keys with one hash only cause a needless wait.
    busy_keys: HashSet<u64, RandomState>,
    /// Whether a pending request may use keys that it does not name.
    pub(super) has_hidden_keys: bool,
}

struct Reply {
    content: Content,
    /// The command, until its measurement ends.
    run: Option<Run>,
    /// Whether to drop the reply, for CLIENT REPLY.
    is_hidden: bool,
}

/// Replies that have left the queue for a moment. Their bytes still count.
pub(crate) struct Withheld(VecDeque<Reply>);

/// A reply, from the requests that it waits for to its bytes.
pub(super) enum Content {
    Written(Vec<u8>),
    Call {
        pending: RedisAnswer,
        is_write: bool,
    },
    Calls(Calls),
    /// A command for the executor that is in no batch.
    Executed {
        pending: Call<Vec<Response>>,
        is_write: bool,
    },
    Batched {
        is_write: bool,
    },
    Posted(Posted),
    Count {
        count: Count,
        /// The size of the message.
        bytes: usize,
    },
    /// The rest of an array.
    Elements(std::vec::IntoIter<RedisOutcome>),
}

/// A number for which other nodes count.
type Count = Pin<Box<dyn Future<Output = u64> + Send + Sync>>;

/// The requests of one command with several keys.
pub(super) struct Calls {
    pub(super) answers: Vec<RedisAnswer>,
    /// The first answers, up to this number, are ready.
    ready: usize,
    pub(super) is_write: bool,
    /// Whether some of the requests can change their keys while others fail.
    has_parts: bool,
    combination: Combination,
}

impl Calls {
    pub(super) fn with_room_for(count: usize, spec: &Spec) -> Self {
        let (combination, is_write) = (spec.combination(), spec.has(WRITE));
        let has_parts = is_write && !spec.has(ALL_OR_NONE);
        Self { answers: Vec::with_capacity(count), ready: 0, is_write, has_parts, combination }
    }

    /// The number of requests since the last wait for their answers.
    pub(super) fn unfinished(&self) -> usize {
        self.answers.len() - self.ready
    }
}

impl Waiting {
    pub(super) fn new(turn: Turn<RedisOutcome>) -> Self {
        Self {
            turn,
            company: Company::default(),
            replies: VecDeque::new(),
            batches: Batches::default(),
            fan_out: FanOut::default(),
            posted: 0,
            reply_bytes: 0,
            value_bytes: 0,
            busy_keys: HashSet::default(),
            has_hidden_keys: false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.replies.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.reply_bytes + self.value_bytes
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() + self.posted >= limits::PIPELINE_IN_FLIGHT_MAX
            || self.bytes() >= limits::REPLY_BYTES_MAX
            || self.fan_out.is_full()
    }

    pub(super) fn push(&mut self, content: Content) {
        if let Content::Written(bytes) = &content {
            self.reply_bytes += bytes.len();
        }
        self.replies.push_back(Reply { content, run: None, is_hidden: false });
    }

    /// Queues the reply to a command of a series. If it `follows` an equal command, both may share a place.
    #[inline]
    pub(super) fn post(&mut self, ticket: Ticket, follows: bool, posted: impl FnOnce(Ticket) -> Posted) {
        self.posted += 1;
        match self.replies.back_mut() {
            Some(Reply { content: Content::Posted(last), .. }) if follows => last.ticket.extend(ticket),
            _ => self.push(Content::Posted(posted(ticket))),
        }
    }

    /// Notes the key of a pending request, which is the first of its arguments.
    pub(super) fn touch(&mut self, arguments: &[Bytes]) {
        if let Some(key) = arguments.first() {
            self.busy_keys.insert(self.busy_keys.hasher().hash_one(key.as_ref()));
        }
    }

    pub(super) fn has_keys(&self) -> bool {
        self.has_hidden_keys || !self.busy_keys.is_empty()
    }

    pub(super) fn touches(&self, key: &[u8]) -> bool {
        self.has_hidden_keys || self.busy_keys.contains(&self.busy_keys.hasher().hash_one(key))
    }

    /// Replaces the last reply, if it is finished.
    pub(super) fn replace_last(&mut self, reply: Vec<u8>) {
        if let Some(Reply { content: Content::Written(bytes), .. }) = self.replies.back_mut() {
            self.reply_bytes = self.reply_bytes - bytes.len() + reply.len();
            *bytes = reply;
        }
    }

    /// Takes the replies from this index on.
    pub(super) fn withhold(&mut self, at: usize) -> Withheld {
        Withheld(self.replies.split_off(at.min(self.len())))
    }

    /// Queues replies again.
    pub(super) fn release(&mut self, Withheld(replies): Withheld) {
        self.replies.extend(replies);
    }

    /// Drops all replies from this index on.
    pub(super) fn hide_from(&mut self, at: usize) {
        self.replies.iter_mut().skip(at).for_each(|reply| reply.is_hidden = true);
    }

    /// Whether the reply at this index waits for other nodes.
    pub(super) fn is_pending(&self, at: usize) -> bool {
        self.replies.get(at).is_some_and(|reply| {
            matches!(
                reply.content,
                Content::Call { .. }
                    | Content::Calls(_)
                    | Content::Executed { .. }
                    | Content::Batched { .. }
                    | Content::Count { .. }
            )
        })
    }

    /// Keeps the span of a transaction until its last reply is written.
    pub(super) fn attach_span(&mut self, span: OpenSpan) {
        // A command with invalid arguments has its reply already.
        if let Some(run) = self.replies.iter_mut().rev().find_map(|reply| reply.run.as_mut()) {
            run.span = Some(span);
        }
    }

    /// Keeps a command with its reply until its measurement ends.
    pub(super) fn attach(&mut self, at: usize, run: Run) {
        if let Some(reply) = self.replies.get_mut(at) {
            reply.run = Some(run);
        }
    }
}

impl Session {
    /// Replies with a number once other nodes have counted. Until then, `bytes` of the sent message count.
    pub(crate) fn reply_with_count(&mut self, count: Count, bytes: usize) {
        self.waiting.value_bytes += bytes;
        self.waiting.push(Content::Count { count, bytes });
    }

    /// Lets the other ready connections run before this one sends finished replies. So the replies of all leave in a row, and the
    /// system wakes a client with many connections only once.
    pub(crate) async fn yield_before_sending(&mut self) {
        if self.waiting.len() > 0 || !(1..=SMALL_BYTES).contains(&self.writer.out.len()) {
            return;
        }
        let before = self.server.finished_batches.fetch_add(1, Relaxed);
        if self.waiting.company.try_next() {
            let_others_run().await;
            self.waiting.company.note(self.server.finished_batches.load(Relaxed) != before.wrapping_add(1));
        }
    }

    /// Starts the pending requests together with those of other connections. All replies must be settled next.
    pub(crate) async fn share_turn(&mut self) {
        self.send_batch();
        self.waiting.turn.run_shared().await;
    }

    /// Waits for the next reply and writes it, or a part of it. Returns `false` if there was none.
    pub(crate) async fn settle_one(&mut self) -> bool {
        self.waiting.turn.run();
        let Some(Reply { content, run, is_hidden }) = self.waiting.replies.pop_front() else {
            self.waiting.turn.make_way();
            self.release_fan_out();
            self.waiting.has_hidden_keys = false;
            self.waiting.busy_keys.clear();
            self.waiting.busy_keys.shrink_to(KEYS_KEPT);
            return false;
        };
        let before = self.mark();
        match content {
            Content::Written(bytes) => {
                self.waiting.reply_bytes -= bytes.len();
                self.writer.out.extend_from_slice(&bytes);
            }
            Content::Call { pending, is_write } => {
                let result = pending.wait(self.waiting.turn.mailbox()).await;
                match run.as_ref().filter(|run| has_met_collection(run.spec, &result)) {
                    Some(run) => Box::pin(self.execute_instead(run.spec, &run.command)).await,
                    None => self.write(result, is_write),
                }
            }
            Content::Executed { pending, is_write } => {
                self.write_response(Response::only(pending.await), is_write)
            }
            Content::Batched { is_write } => {
                let result = self.next_of_batch().await;
                self.write_response(result, is_write);
            }
            Content::Calls(calls) => self.settle_calls(calls).await,
            Content::Posted(mut posted) => {
                self.waiting.turn.mailbox().wait_for(&posted.ticket).await;
                self.waiting.posted -= posted.write(self);
                if !posted.ticket.is_used() {
                    self.put_back(Content::Posted(posted));
                }
            }
            Content::Count { count, bytes } => {
                let count = count.await;
                self.release(bytes);
                self.writer.integer(count as i64);
            }
            Content::Elements(mut rest) => {
                if let Some(outcome) = rest.next() {
                    let bytes = outcome.reply.held_bytes();
                    reply::write(Ok(outcome), &mut self.writer);
                    self.release(bytes);
                    self.put_back(Content::Elements(rest));
                }
            }
        }
        let now = Instant::now();
        if let Some(run) = run {
            let has_failed = self.writer.counts.error_count > before.errors;
            self.note((run.spec, &run.command), now.saturating_duration_since(run.began), has_failed);
            meter::end(run.span, has_failed);
        }
        if is_hidden {
            self.writer.out.truncate(before.written);
            self.hide_rest(before.waiting);
        }
        self.recount();
        if self.time_slice.is_over(now) {
            self.time_slice.pause().await;
        }
        true
    }

    /// Puts the rest of the first reply back into the queue.
    fn put_back(&mut self, content: Content) {
        self.waiting.replies.push_front(Reply { content, run: None, is_hidden: false });
    }

    /// Hides replies that were put back after the queue had `waiting` replies.
    fn hide_rest(&mut self, waiting: usize) {
        let count = self.waiting.len() - waiting;
        self.waiting.replies.iter_mut().take(count).for_each(|reply| reply.is_hidden = true);
    }

    /// Writes the reply to one request. A large reply and its copy in the buffer count before the copy exists.
    #[inline]
    pub(super) fn write(&mut self, mut result: Result<RedisOutcome, Error>, is_write: bool) {
        let bytes = result.as_ref().map_or(0, |outcome| outcome.reply.held_bytes());
        if bytes > SMALL_BYTES {
            self.waiting.value_bytes += bytes;
            result = result.and_then(|outcome| self.counted(outcome, is_write));
            // The connection holds this memory until it next counts its buffers.
            self.release(if result.is_ok() { 2 * bytes } else { bytes });
        }
        reply::write(result, &mut self.writer);
    }

    /// Counts the memory of a reply, if there is enough for it.
    pub(super) fn counted(&mut self, outcome: RedisOutcome, is_write: bool) -> Result<RedisOutcome, Error> {
        let bytes = outcome.reply.held_bytes();
        self.waiting.value_bytes += bytes;
        if bytes == 0 || self.has_room_for_reply(is_write && bytes > SMALL_BYTES) {
            return Ok(outcome);
        }
        self.waiting.value_bytes -= bytes;
        Err(self.no_room(is_write))
    }

    /// Subtracts values that were written or dropped.
    pub(super) fn release(&mut self, bytes: usize) {
        self.waiting.value_bytes = self.waiting.value_bytes.saturating_sub(bytes);
    }

    /// Waits for the answers to the requests of a command that were sent so far.
    pub(super) async fn finish_calls(&mut self, calls: &mut Calls) {
        self.waiting.turn.run();
        for answer in calls.answers.iter_mut().skip(calls.ready) {
            if !matches!(answer, RedisAnswer::Ready(_)) {
                let nothing = RedisAnswer::Ready(Ok(RedisOutcome { reply: RedisReply::Null, lookup: None }));
                let result = std::mem::replace(answer, nothing).wait(self.waiting.turn.mailbox()).await;
                *answer =
                    RedisAnswer::Ready(result.and_then(|outcome| self.counted(outcome, calls.is_write)));
            }
            self.time_slice.step().await;
        }
        calls.ready = calls.answers.len();
    }

    /// Waits for the answers to all requests of a command, and writes its reply.
    pub(super) async fn settle_calls(&mut self, mut calls: Calls) {
        self.finish_calls(&mut calls).await;
        let results = calls.answers.into_iter().filter_map(|answer| match answer {
            RedisAnswer::Ready(result) => Some(result),
            RedisAnswer::Posted(_) | RedisAnswer::Pending(_) => None,
        });
        self.write_all(results.collect(), calls.combination, calls.has_parts).await;
    }

    /// Writes one reply to several requests. Elements of an array are written in short time slices, and many bytes of
    /// them only as fast as the client takes them.
    async fn write_all(
        &mut self,
        results: Vec<Result<RedisOutcome, Error>>,
        combination: Combination,
        has_parts: bool,
    ) {
        let bytes: usize = results.iter().flatten().map(|outcome| outcome.reply.held_bytes()).sum();
        let checked = if has_parts { check_parts(&results, combination) } else { Ok(()) };
        let outcomes: Vec<RedisOutcome> = match checked.and_then(|()| results.into_iter().collect()) {
            Ok(outcomes) => outcomes,
            Err(error) => {
                self.release(bytes);
                return self.writer.error(error_text(&error));
            }
        };
        if combination != Combination::Array {
            self.release(bytes);
            return reply::write_combined(&outcomes, combination, &mut self.writer);
        }
        self.writer.array(outcomes.len());
        if bytes > SMALL_BYTES {
            return self.put_back(Content::Elements(outcomes.into_iter()));
        }
        self.release(bytes);
        for outcome in outcomes {
            reply::write(Ok(outcome), &mut self.writer);
            self.time_slice.step().await;
        }
    }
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
