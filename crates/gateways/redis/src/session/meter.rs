//! Completes the commands of a connection: their statistics, their traces, the slow log, and what other clients learn of them.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use slipring_node::{Internals, OpenSpan};
use tokio::time::Instant;

use super::Session;
use super::database::NO_BUCKET;
use crate::reader::Parsed;
use crate::server::stats::Tally;
use crate::spec::Spec;

/// The running time of a pending command that was too brief to be measured.
const BRIEF_TIME: Duration = Duration::from_micros(1);

/// Measures consecutive commands. Reads the clock once for each burst.
pub(crate) struct Meter {
    /// The last command.
    pub(crate) command: Option<&'static Spec>,
    /// The end time of the last burst.
    pub(super) last: Instant,
    /// The time for which the last pending command has run, without its waits. Zero for a brief one.
    pub(super) ran: Duration,
    tally: Tally,
}

/// Equal commands that have had their replies at the same time, and are not in the statistics yet.
pub(super) struct Cohort {
    spec: &'static Spec,
    began: Instant,
    took: Duration,
    calls: u64,
}

impl Meter {
    pub(super) fn begin() -> Self {
        Self { command: None, last: Instant::now(), ran: Duration::ZERO, tally: Tally::default() }
    }

    /// Starts the measurement of the next command.
    pub(super) fn restart(&mut self) -> Instant {
        self.ran = Duration::ZERO;
        self.last = Instant::now();
        self.last
    }
}

impl Session {
    /// Completes a command that has run and has its reply.
    #[inline(always)]
    pub(super) fn complete(
        &mut self,
        spec: &Spec,
        words: &[Bytes],
        has_failed: bool,
        span: Option<Box<OpenSpan>>,
    ) {
        if has_failed {
            self.server.stats.fail(spec.id);
        }
        if let Some(mut span) = span
            && has_failed
        {
            span.fail("the reply is an error".to_owned());
        }
        if !self.server.monitors.is_empty() {
            self.tell_monitors(spec, words);
        }
        if !self.server.tracking.is_empty() {
            self.track_expiry(spec, words);
            // A whole trace tells which of its keys a script has written.
            if !self.pushes.script_trace.as_ref().is_some_and(|trace| trace.is_whole) {
                self.track_write(spec, words, has_failed);
            }
            if self.pushes.script_trace.is_none() {
                self.forget_effects();
            }
            if self.pipeline.is_empty() && !self.transaction.is_running() {
                self.release_broadcasts();
            }
        }
        self.writer.counts.expires_at = None;
    }

    /// Measures the commands of a burst that had their replies at once. Each counts with an equal share of its duration. The slow
    /// log cannot tell which of them was slow, so it gets all with the whole duration.
    pub(super) fn measure_burst(&mut self, commands: &[Parsed]) {
        let Some(last) = commands.last() else { return };
        self.meter.command = Some(last.spec);
        let began = self.meter.last;
        let ended = self.meter.restart();
        if !commands.iter().any(|command| command.is_answered) {
            return;
        }
        let took = ended.saturating_duration_since(began);
        let share = took / commands.len() as u32;
        let is_slow = self.is_slow(took);
        let mut calls = 0;
        let mut rest = commands;
        while let [command, later @ ..] = rest {
            calls += u64::from(command.is_answered);
            if calls > 0 && later.first().is_none_or(|next| next.spec.id != command.spec.id) {
                self.meter.tally.add(&self.server.stats, command.spec.id, (calls, share));
                calls = 0;
            }
            if is_slow && command.is_answered {
                self.log_slow(command.spec, &command.words, took);
            }
            rest = later;
        }
    }

    /// Measures a command whose reply was pending. It joins the cohort, or begins the next one. Returns its running time, if that is slow.
    #[inline(always)]
    pub(super) fn count_pending(
        &mut self,
        cohort: &mut Option<Cohort>,
        spec: &'static Spec,
        began: Instant,
    ) -> Option<Duration> {
        if cohort.as_ref().is_some_and(|cohort| cohort.spec.id != spec.id || cohort.began != began) {
            self.end_cohort(cohort);
        }
        cohort.get_or_insert_with(|| Cohort { spec, began, took: began.elapsed(), calls: 0 }).calls += 1;
        // The commands that only wait for a slow one would push it out of the log.
        let ran = std::mem::take(&mut self.meter.ran).max(BRIEF_TIME);
        self.is_slow(ran).then_some(ran)
    }

    pub(super) fn end_cohort(&mut self, cohort: &mut Option<Cohort>) {
        if let Some(Cohort { spec, calls, took, .. }) = cohort.take() {
            self.meter.tally.add(&self.server.stats, spec.id, (calls, took));
        }
    }

    /// Measures EXEC, after the replies to all its commands.
    pub(crate) fn measure_exec(&mut self, began: Instant) {
        let took = self.meter.restart().saturating_duration_since(began);
        self.meter.command = self.server.catalogue.command(b"EXEC");
        if let Some(exec) = self.meter.command {
            self.meter.tally.add(&self.server.stats, exec.id, (1, took));
        }
    }

    /// Measures an EXEC that has joined the pipeline.
    pub(super) fn measure_pending_exec(&mut self, exec: &Spec, began: Instant) {
        self.meter.tally.add(&self.server.stats, exec.id, (1, began.elapsed()));
    }

    #[inline]
    fn is_slow(&self, took: Duration) -> bool {
        self.server.settings.is_slow(took) || self.server.settings.is_latency_event(took)
    }

    pub(super) fn log_slow(&self, spec: &Spec, words: &[Bytes], took: Duration) {
        self.server.log_if_slow((spec, words), took, &self.registration.client, || self.node.wall_ms());
    }

    /// Counts the later commands and errors for the bucket that the session has now.
    pub(super) fn count_for_bucket(&mut self) {
        let counters =
            (self.bucket != NO_BUCKET).then(|| Internals::of(&self.node).bucket_counters(self.bucket));
        self.writer.counts.database.clone_from(&counters);
        self.meter.tally.select(&self.server.stats, counters);
    }

    /// Adds all counts to the statistics of the server.
    pub(crate) fn publish_counts(&mut self) {
        self.meter.tally.settle(&self.server.stats);
        let counts = &mut self.writer.counts;
        if !counts.errors.is_empty() {
            self.server.clients.reports().reply(counts, &self.registration.client.ends.peer);
        }
        self.server.stats.take(counts);
    }

    /// Updates the entry of this connection in CLIENT LIST.
    pub(crate) fn show(&self, command: &Spec) {
        let client = &self.registration.client;
        client.touch(self.meter.last, command.id);
        let activity = &client.activity;
        let queued = self.transaction.queued().map_or(-1, |count| i64::try_from(count).unwrap_or(i64::MAX));
        activity.commands.store(self.meter.tally.total_calls(), Relaxed);
        activity.queued.store(queued, Relaxed);
        activity.queued_bytes.store(self.transaction.bytes(), Relaxed);
        activity.input_bytes.store(self.memory.input_bytes, Relaxed);
        activity.output_bytes.store(self.writer.out.capacity(), Relaxed);
    }
}
