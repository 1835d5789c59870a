//! Measures the commands of a connection, for statistics and logs.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slipring_node::OpenSpan;
use slipring_resp::Command;
use tokio::time::Instant;

use super::{Mark, Session};
use crate::commands::Found;
use crate::server::stats::Tally;
use crate::spec::Spec;

/// Measures consecutive commands. Reads the clock once for each, or for each series.
pub(crate) struct Meter {
    /// The last command.
    pub(crate) command: Option<Found>,
    /// The end time of the last command.
    pub(super) last: Instant,
    tally: Tally,
    /// The trace of the command that runs, if it is recorded.
    pub(super) span: Option<OpenSpan>,
}

/// A running command.
pub(super) struct Run {
    pub(super) spec: &'static Spec,
    pub(super) command: Command,
    pub(super) began: Instant,
    pub(super) span: Option<OpenSpan>,
}

impl Meter {
    pub(super) fn begin() -> Self {
        Self { command: None, last: Instant::now(), tally: Tally::default(), span: None }
    }

    /// Starts the measurement of the next command.
    pub(super) fn restart(&mut self) -> Instant {
        self.last = Instant::now();
        self.last
    }
}

/// Ends the span of a command.
pub(super) fn end(span: Option<OpenSpan>, has_failed: bool) {
    if let Some(mut span) = span.filter(|_| has_failed) {
        span.fail("the reply is an error".to_owned());
    }
}

/// Measures the first `count` commands of one kind that have run together. Each counts with the duration `each`. The slow log cannot tell which
/// of them was slow, so it gets all with the duration `whole`.
pub(super) fn note_many(
    session: &mut Session,
    spec: &Spec,
    (count, commands): (usize, impl Iterator<Item = Command>),
    (each, whole): (Duration, Duration),
) {
    let Session { meter, server, registration, node, .. } = session;
    meter.tally.add(&server.stats, spec.id, (count as u64, each));
    if server.settings.is_slow(whole) || server.settings.is_latency_event(whole) {
        commands.take(count).for_each(|command| {
            server.log_if_slow((spec, &command), whole, &registration.client, || node.wall_ms())
        });
    }
}

impl Session {
    /// Measures the command that has just run. If it waits for other nodes, the measurement ends with its reply.
    pub(super) fn measure(&mut self, spec: &'static Spec, command: &mut Command, before: Mark) {
        let began = self.meter.last;
        let (now, span) = (self.meter.restart(), self.meter.span.take());
        if self.waiting.is_pending(before.waiting) {
            let command = std::mem::take(command);
            self.waiting.attach(before.waiting, Run { spec, command, began, span });
        } else {
            let has_failed = self.writer.counts.error_count > before.errors;
            end(span, has_failed);
            self.note((spec, command), now.saturating_duration_since(began), has_failed);
        }
    }

    pub(super) fn note(&mut self, (spec, command): (&Spec, &Command), took: Duration, has_failed: bool) {
        self.track_end(spec, command);
        self.track_write(spec, command, has_failed);
        self.meter.tally.add(&self.server.stats, spec.id, (1, took));
        if has_failed {
            self.server.stats.fail(spec.id);
        }
        let wall_ms = || self.node.wall_ms();
        self.server.log_if_slow((spec, command), took, &self.registration.client, wall_ms);
    }

    /// Adds all counts to the statistics of the server, and updates CLIENT LIST.
    pub(crate) fn account(&mut self, last: &Spec) {
        self.meter.tally.settle(&self.server.stats);
        self.server.clients.reports().reply(&self.writer.counts, &self.registration.client.ends.peer);
        self.server.stats.add(std::mem::take(&mut self.writer.counts));
        self.show(last);
    }

    /// Updates the entry of this connection in CLIENT LIST.
    pub(crate) fn show(&self, command: &Spec) {
        let client = &self.registration.client;
        client.touch(self.meter.last, command.id);
        let activity = &client.activity;
        let queued = self.transaction.queued().map_or(-1, |count| i64::try_from(count).unwrap_or(i64::MAX));
        activity.queued.store(queued, Relaxed);
        activity.queued_bytes.store(self.transaction.bytes(), Relaxed);
        activity.input_bytes.store(self.memory.input_bytes, Relaxed);
        activity.output_bytes.store(self.writer.out.capacity(), Relaxed);
    }
}
