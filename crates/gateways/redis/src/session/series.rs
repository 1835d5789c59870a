//! A series: consecutive short commands of services, each on one key. Nearly all traffic has this form.
//!
//! The commands of a series are parsed and prefetched together. They share the checks of the session, the layout, and the
//! readings of the clocks. A command that needs more, such as a wait for an earlier reply, runs as every other command does.
//!
//! Invariant: each command has the same effect and the same reply as it would have on its own.

use bytes::{Bytes, BytesMut};
use slipring_model::{Position, limits, record_name};
use slipring_node::{Arrival, RedisAnswer, RedisTarget, RedisTurn};
use slipring_resp::{Command, UsualCommand};
use smallvec::SmallVec;

use super::meter::Run;
use super::posted::Posted;
use super::waiting::Content;
use super::{SMALL_BYTES, Session, login, meter};
use crate::commands::Found;
use crate::spec::Spec;
use crate::spec::flags::{FAST, WRITE};

/// The most commands of a series.
const COMMANDS_MAX: usize = 32;
/// A series with so few commands never waits behind pipelines.
const UNQUEUED_MAX: usize = 2;
/// A key is hot if so many of the remaining commands of a series use it. Fewer would not repay the cost of a batch.
const HOT_COMMANDS_MIN: usize = 3;

/// Commands that have left the input buffer.
#[derive(Default)]
pub(crate) struct Series {
    bytes: Bytes,
    entries: SmallVec<[Entry; COMMANDS_MAX]>,
    /// The position of the key of each command.
    positions: SmallVec<[Position; COMMANDS_MAX]>,
    /// The number of commands that have run.
    done: usize,
}

struct Entry {
    spec: &'static Spec,
    strings: UsualCommand,
    /// Whether it had its reply at once.
    is_answered: bool,
}

impl Series {
    /// Whether all commands have run.
    pub(crate) fn is_over(&self) -> bool {
        self.done == self.entries.len()
    }

    /// Takes the commands at the begin of the buffer that can form a series. The last series must be over.
    pub(crate) fn fill(&mut self, session: &mut Session, buffer: &mut BytesMut) {
        self.entries.clear();
        self.positions.clear();
        let (mut last, mut end) =
            (session.meter.command.map(|found| found.spec).filter(|spec| fits(spec)), 0);
        while self.entries.len() < COMMANDS_MAX
            && let Some(strings) = UsualCommand::at(buffer, end)
        {
            let (name, key) = (strings.string(buffer, 0), strings.string(buffer, 1));
            let named = || session.server.catalogue.command(name).filter(|spec| fits(spec));
            last = last.filter(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name)).or_else(named);
            let is_usual = strings.end() - end <= limits::TURN_ITEM_BYTES_MAX && record_name::is_plain(key);
            let Some(spec) = last.filter(|spec| is_usual && spec.accepts(strings.count())) else { break };
            if strings.end() == buffer.len() && end == 0 && session.may_redirect() {
                break;
            }
            self.entries.push(Entry { spec, strings, is_answered: false });
            self.positions.push(Position::of(key));
            end = strings.end();
        }
        self.done = 0;
        if end > 0 {
            self.bytes = buffer.split_to(end).freeze();
        }
    }

    /// Whether the series must wait behind the pipelines of other connections.
    #[inline]
    pub(crate) fn must_queue(&self, session: &mut Session) -> bool {
        // Commands within MULTI, and those before a login, make no requests.
        self.entries.len() > UNQUEUED_MAX
            && session.waiting.turn.is_queueing()
            && !session.transaction.is_open()
            && !login::is_missing(session)
    }

    /// Waits until the node has room for the series, and for some of the commands in `more_bytes` of input. Returns the number of
    /// all these commands. If the wait is too long, the session refuses them. The session must have all its replies.
    pub(crate) async fn queue(&self, session: &mut Session, more_bytes: usize) -> usize {
        let more = more_bytes.div_ceil(self.bytes.len() / self.entries.len());
        let commands = (self.entries.len() + more).min(limits::TURN_REQUESTS_MAX);
        if !session.waiting.turn.queue(commands).await {
            session.memory.refusals = commands;
        }
        session.begin();
        commands
    }

    /// If the series has a single command, prefetches its key together with those of other connections.
    pub(crate) async fn prefetch_shared(&self, session: &mut Session) {
        if let ([entry], [position], 0) = (&self.entries[..], &self.positions[..], session.waiting.len())
            && session.waiting.turn.prefetch_shared(session.bucket, *position, entry.spec.has(WRITE)).await
        {
            // The time of other connections is not that of the command.
            session.begin();
        }
    }

    /// Runs the next commands, as far as none of them must wait. Returns their number.
    pub(crate) fn run(&mut self, session: &mut Session) -> usize {
        let (first, is_plain) = (self.done, !self.is_over() && is_plain(session));
        if self.is_over() || first > 0 && !is_plain {
            return 0;
        }
        let (arrival, written) = (session.waiting.turn.arrival(), session.writer.out.len());
        if first == 0 && self.positions.len() > 1 {
            arrival.prefetch(session.bucket, &self.positions);
        }
        session.pushes.pushed_to = 0;
        while is_plain
            && session.writer.out.len() <= written + SMALL_BYTES
            && self.run_next(session, &arrival, first)
        {
            self.done += 1;
        }
        self.measure(session, first);
        self.release();
        self.done - first
    }

    /// The key of the next command, if it is hot.
    pub(crate) fn hot_key(&self) -> Option<Bytes> {
        let (entry, positions) = (self.entries.get(self.done)?, self.positions.get(self.done..)?);
        let count = positions.iter().filter(|position| Some(*position) == positions.first()).count();
        (count >= HOT_COMMANDS_MIN).then(|| self.bytes.slice_ref(entry.strings.string(&self.bytes, 1)))
    }

    /// Removes the next command, so that it can run on its own.
    pub(crate) fn pop(&mut self) -> Option<Command> {
        let command = self.entries.get(self.done)?.strings.command(&self.bytes);
        self.done += 1;
        self.release();
        Some(command)
    }

    /// Runs the next command, unless there is none or it must wait. The command `first` began the present run.
    #[inline]
    fn run_next(&mut self, session: &mut Session, arrival: &Arrival, first: usize) -> bool {
        let Some(Entry { spec, strings, .. }) = self.entries.get(self.done) else { return false };
        let (spec, service) = (*spec, spec.service.expect("the command fits"));
        if spec.is_of_any_kind() && session.has_executor() {
            return false;
        }
        session.send_batch_unless_hot();
        let waiting = &session.waiting;
        if waiting.len() > 0
            && (waiting.is_full()
                || session.node.is_load_high()
                || waiting.touches(strings.string(&self.bytes, 1)))
        {
            return false;
        }
        let mut arguments = Command::new();
        strings.ranges().skip(1).for_each(|range| arguments.push(self.bytes.slice(range)));
        let (before, position) = (session.mark(), self.positions.get(self.done).copied());
        let turn = Some(RedisTurn { turn: &mut session.waiting.turn, arrival, position });
        let target = RedisTarget {
            bucket: session.bucket,
            options: &session.choices.options,
            transaction: None,
            turn,
        };
        match session.node.call_redis(service, target, &arguments) {
            RedisAnswer::Ready(result) => {
                session.write(result, spec.has(WRITE));
                session.queue_since(before);
                if !session.has_room() {
                    session.take_back(before, spec.has(WRITE));
                }
                if session.writer.counts.error_count > before.errors {
                    session.server.stats.fail(spec.id);
                }
                self.entries.get_mut(self.done).into_iter().for_each(|entry| entry.is_answered = true);
            }
            RedisAnswer::Posted(ticket) => {
                let previous = self.done.checked_sub(1).and_then(|index| self.entries.get(index));
                let follows = self.done > first
                    && previous.is_some_and(|entry| entry.spec.id == spec.id && !entry.is_answered);
                let (start, began) = (previous.map_or(0, |entry| entry.strings.end()), session.meter.last);
                session.waiting.touch(&arguments);
                session.waiting.post(ticket, follows, |ticket| {
                    Posted::new(spec, ticket, (self.bytes.clone(), start), began)
                });
            }
            pending @ RedisAnswer::Pending(_) => {
                let run = Run {
                    spec,
                    command: strings.command(&self.bytes),
                    began: session.meter.last,
                    span: None,
                };
                session.waiting.touch(&arguments);
                session.waiting.push(Content::Call { pending, is_write: spec.has(WRITE) });
                session.waiting.attach(before.waiting, run);
            }
        }
        true
    }

    /// Measures the commands from `first` on that have run. The others are measured with their replies.
    fn measure(&self, session: &mut Session, first: usize) {
        let entries = self.entries.get(first..self.done).unwrap_or_default();
        let Some(last) = entries.last() else { return };
        session.meter.command = Found::of_service(last.spec);
        let began = session.meter.last;
        let took = session.meter.restart().saturating_duration_since(began);
        let alike =
            |one: &Entry, other: &Entry| (one.spec.id, one.is_answered) == (other.spec.id, other.is_answered);
        for same in entries.chunk_by(alike) {
            if let [Entry { spec, is_answered: true, .. }, ..] = same {
                let commands = same.iter().map(|entry| entry.strings.command(&self.bytes));
                meter::note_many(session, spec, (same.len(), commands), (took / entries.len() as u32, took));
            }
        }
    }

    /// Lets the connection use its input buffer again.
    fn release(&mut self) {
        if self.is_over() {
            self.bytes = Bytes::new();
        }
    }
}

/// Whether a command can be in a series. A slow read cannot, so that it has its own duration.
fn fits(spec: &Spec) -> bool {
    spec.service.is_some()
        && spec.subcommands.is_empty()
        && !spec.name.as_bytes().contains(&b'|')
        && spec.keys.first == 1
        && !spec.keys.are_many()
        && !spec.is_one_request()
        && spec.has(FAST | WRITE)
}

/// Whether the session treats all commands of services alike: it refuses, delays, queues, tracks, shows and hides none.
fn is_plain(session: &mut Session) -> bool {
    login::is_free(session)
        && !session.staleness.is_stale()
        && session.node.quotas().is_none()
        && session.memory.rate.is_none()
        && session.memory.refusals == 0
        && !session.node.traces().is_open()
        && !session.transaction.is_open()
        && !session.choices.reply_mode.is_silent()
        && !session.only_subscribes()
        && session.pushes.tracking.is_none()
        && session.server.monitors.is_empty()
        && !session.server.pause.is_set()
}
