//! What the archiver knows of one shard.

use std::time::{Duration, Instant};

use slipring_node::backup::{Backlog, LogReader};
use slipring_ring::Layout;

use crate::cluster::ShardName;
use crate::error::Error;
use crate::follow::LogFollower;
use crate::manifest::Log;

/// The time for which a shard counts as slowed after its backlog was large, because each commit relieves it for a moment.
const SLOWED_TIME: Duration = Duration::from_secs(20);
/// A shard that has failed is left out for this many times the duration of its attempt, so that the other shards keep up.
const FAILURE_DELAY_FACTOR: u32 = 10;

pub(super) struct ArchivedShard {
    pub(super) name: ShardName,
    pub(super) state: ShardState,
    pub(super) retry_at: Instant,
    /// Whether the last round has left entries unread.
    pub(super) is_behind: bool,
    /// All writes that were acknowledged before this moment have been read.
    pub(super) caught_up_at: Option<Instant>,
    /// Whether its bucket is set aside, and the last round has read the end of its log.
    pub(super) has_ended: bool,
    /// Whether it has split, and the archiver has read all that is left of its log.
    pub(super) is_drained: bool,
    /// The mean size of the entries that were read last.
    entry_bytes: u64,
    pub(super) slowed_until: Option<Instant>,
    /// Since when it cannot be read, and the last cause.
    pub(super) failure: Option<(Instant, String)>,
}

impl ArchivedShard {
    pub(super) fn new(name: ShardName, state: ShardState) -> Self {
        Self {
            name,
            state,
            retry_at: Instant::now(),
            is_behind: false,
            caught_up_at: None,
            has_ended: false,
            is_drained: false,
            entry_bytes: 0,
            slowed_until: None,
            failure: None,
        }
    }

    /// Whether the bucket has more shards now.
    pub(super) fn is_outgrown(&self, layout: &Layout) -> bool {
        layout.buckets().get(&self.name.bucket).is_some_and(|entry| entry.policy.shards > Some(self.name.of))
    }

    /// The two shards that continue a drained one. Their logs begin at its last mark.
    pub(super) fn halves(&self) -> [Self; 2] {
        [0, 1].map(|half| {
            let name = ShardName { number: 2 * self.name.number + half, of: 2 * self.name.of, ..self.name };
            let resume =
                |parent: &LogFollower| LogFollower::resume(name, LogReader::Schedule, parent.log.clone());
            Self::new(name, self.follower().map(resume).map_or(ShardState::New, ShardState::Following))
        })
    }

    pub(super) fn follower(&self) -> Option<&LogFollower> {
        if let ShardState::Following(follower) = &self.state { Some(follower) } else { None }
    }

    pub(super) fn note_failure(&mut self, began: Instant, error: &Error) {
        self.retry_at = Instant::now() + began.elapsed() * FAILURE_DELAY_FACTOR;
        let since = self.failure.take().map_or(began, |(since, _)| since);
        self.failure = Some((since, error.to_string()));
    }

    /// Estimates the backlog by which the leader of the shard slows its writers. `stored` is the log in the target, and
    /// the archiver has `waited` for the target since it looked at the shard.
    pub(super) fn note_backlog(&mut self, stored: &Log, waited: Duration) {
        let ShardState::Following(follower) = &self.state else { return };
        if let Some(entry_bytes) = follower.unreported_bytes.checked_div(follower.unreported_entries) {
            self.entry_bytes = entry_bytes;
        }
        let entries = follower.newest.index.saturating_sub(stored.last.index);
        if entries == 0 || stored.until_ms == 0 {
            return;
        }
        let span_ms = follower.newest.time_ms.saturating_sub(stored.until_ms) + waited.as_millis() as u64;
        // The throttle keeps the backlog near its limit, so the estimate has a margin.
        let raised = |amount: u64| amount.saturating_add(amount / 4);
        let backlog = Backlog {
            bytes: raised(entries.saturating_mul(self.entry_bytes)),
            entries: raised(entries),
            span_ms: raised(span_ms),
        };
        if backlog.slows_writers(LogReader::Schedule, self.name.of) {
            self.slowed_until = Some(Instant::now() + SLOWED_TIME);
        }
    }
}

#[expect(clippy::large_enum_variant, reason = "nearly every shard is followed")]
pub(super) enum ShardState {
    /// No segment has its log.
    New,
    Following(LogFollower),
    /// The shard has dropped entries that the archive lacks.
    AfterGap,
}
