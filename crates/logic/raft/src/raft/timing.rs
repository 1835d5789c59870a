//! The timeouts of a replica, in ticks. They follow the measured delays, and back off while elections fail.
//!
//! Invariant: the election timeout is between `SILENT_TICKS` and `ELECTION_TICKS_MAX`, so a dead leader is always replaced.

use slipring_model::planted;

use super::SILENT_TICKS;

const ELECTION_TICKS_MAX: u32 = 4 * SILENT_TICKS;
/// A longer sync counts as this long.
const SYNC_TICKS_MAX: u32 = 10 * SILENT_TICKS;
/// The measured delay decays by one tick after each interval of this many ticks.
const DECAY_TICKS: u32 = 10;

#[derive(Default)]
pub(super) struct Timing {
    ticks: u32,
    /// The tick at which the sync under way began.
    sync_began: u32,
    /// The duration of the last sync, with its wait for the sync before it.
    sync_ticks: u32,
    /// The longest recent round trip to a quorum, or pause between two messages of the leader.
    delay_ticks: u32,
    /// The votes that this replica has cast since a leader last committed an entry of its own term.
    elections: u32,
}

impl Timing {
    pub(super) fn tick(&mut self) {
        self.ticks = self.ticks.wrapping_add(1);
        if self.ticks.is_multiple_of(DECAY_TICKS) {
            self.delay_ticks = self.delay_ticks.saturating_sub(1);
        }
    }

    /// Notes the ticks of a sleep.
    pub(super) fn skip(&mut self, ticks: u32) {
        self.delay_ticks = self.delay_ticks.saturating_sub(ticks / DECAY_TICKS);
    }

    pub(super) fn begin_sync(&mut self) {
        self.sync_began = self.ticks;
    }

    pub(super) fn end_sync(&mut self) {
        self.sync_ticks = self.ticks.wrapping_sub(self.sync_began).min(SYNC_TICKS_MAX);
    }

    pub(super) fn note_delay(&mut self, ticks: u32) {
        self.delay_ticks = self.delay_ticks.max(ticks).min(ELECTION_TICKS_MAX / 2);
    }

    pub(super) fn note_election(&mut self) {
        self.elections = self.elections.saturating_add(1);
    }

    pub(super) fn end_backoff(&mut self) {
        self.elections = 0;
    }

    /// The silence after which a leader or a quorum counts as gone. Heartbeats need no sync, so the disk plays no part.
    pub(super) fn election_ticks(&self) -> u32 {
        // Planted bug: an election ends after a fixed time, even while its votes are on their way to the disks.
        if planted("FixedElectionTimeout") {
            return SILENT_TICKS;
        }
        let backoff = SILENT_TICKS.saturating_mul(2_u32.saturating_pow(self.elections.saturating_sub(1)));
        backoff.max(2 * self.delay_ticks).min(ELECTION_TICKS_MAX)
    }

    /// The time in which another replica stores a vote or an entry and answers, if its disk is like this one.
    pub(super) fn commit_ticks(&self) -> u32 {
        if planted("FixedElectionTimeout") { 0 } else { self.sync_ticks + self.delay_ticks }
    }
}
