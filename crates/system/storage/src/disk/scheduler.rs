//! The order of the tree's background work: flushes first, then compactions, then the purge of deleted records.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use slipring_model::Room;

use super::purge::Purge;
use super::records::Records;
use super::tree::Tree;
use crate::Error;

/// The time without a write that counts as a pause.
const PAUSE: Duration = Duration::from_secs(10);
/// The sizes of a store at which a pause is used for a full compaction. A larger store is only purged.
const FULL_COMPACTION_BYTES: Range<u64> = 16 * 1024 * 1024..1280 * 1024 * 1024;
/// A full compaction needs as many writes since the last one as the store has entries, divided by this.
const CHANGED_SHARE: u64 = 4;
/// A purge is due soon if the writes since the last one may have deleted this many bytes.
const DELETED_BYTES: u64 = 4 * 1024 * 1024;
/// The time between two purges: on a disk with little room or in a pause, after many writes, and after few.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
const USUAL_INTERVAL: Duration = Duration::from_secs(60);
const LONG_INTERVAL: Duration = Duration::from_secs(600);
/// After a purge that freed nothing, the next one waits this many times as long as it took.
const FRUITLESS_FACTOR: u32 = 4;

/// Decides which work is due. The numbers of writes are those of [`Tree::writes`].
pub(super) struct Scheduler {
    writes: u64,
    last_write: Instant,
    /// The number of writes at the last full compaction. `None` if the next one needs no writes.
    compacted_at: Option<u64>,
    /// The number of writes when the last purge began. `None` if the next one needs no writes.
    purged_at: Option<u64>,
    purge: Option<RunningPurge>,
    was_thorough: bool,
    /// The time from which the interval to the next purge counts.
    interval_start: Instant,
    /// The most free space since the last purge began.
    peak_free_bytes: u64,
}

struct RunningPurge {
    pass: Purge,
    began: Instant,
    bytes_before: u64,
}

impl Records {
    /// Flushes the active memtable, after the compactions that must not wait for that. Stops early if `is_over`.
    pub(super) fn flush(&self, is_over: &AtomicBool) -> Result<(), Error> {
        while !is_over.load(Ordering::Relaxed) {
            let mut writer = self.tree.writer();
            if !writer.is_compaction_urgent() || !writer.compact()? {
                break;
            }
        }
        self.flush_memtable(is_over)
    }

    /// Includes the segments that are kept for Raft entries, because only a flush frees them.
    fn disk_bytes(&self) -> u64 {
        self.tree.disk_bytes() + self.log.retained_bytes()
    }

    fn flush_if_room(&self, is_over: &AtomicBool) -> Result<(), Error> {
        let room = self.tree.writer().room();
        let fits = self.tree.view.load().active.flush_bytes() <= room;
        if fits && self.tree.is_dirty() { self.flush(is_over) } else { Ok(()) }
    }
}

impl Scheduler {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            writes: 0,
            last_write: now,
            compacted_at: Some(0),
            // The node may have stopped between its deletions and their purge.
            purged_at: None,
            purge: None,
            was_thorough: false,
            interval_start: now,
            peak_free_bytes: 0,
        }
    }

    /// Does one piece of work. Returns `false` if there is none.
    pub(super) fn step(
        &mut self,
        records: &Records,
        now: Instant,
        is_over: &AtomicBool,
    ) -> Result<bool, Error> {
        let tree = &records.tree;
        let space = &tree.health.space;
        let flush_bytes_max = 2 * tree.sizes.memtable_at(0);
        self.observe(tree, now);
        if self.purge.is_none() && self.is_full_compaction_due(records, now) {
            self.compacted_at = Some(self.writes);
            records.flush_if_room(is_over)?;
            tree.writer().plan_full_compaction();
        } else if self.purge.is_none() && self.is_purge_due(records, now) {
            self.purged_at = Some(self.writes);
            records.flush_if_room(is_over)?;
            self.peak_free_bytes = space.free();
            let pass = Purge::new(!space.has_room(0));
            self.purge = Some(RunningPurge { pass, began: now, bytes_before: tree.disk_bytes() });
        } else if self.purge.is_some() && space.room_for_copy(flush_bytes_max) != Room::Ample {
            // Deletions are using up the reserve, so their writers wait for the purge. Otherwise the disk would reject them.
            return self.continue_purge(tree, now);
        } else if tree.is_full() {
            records.flush(is_over)?;
        } else if self.purge.is_some() && !space.has_room(0) || !tree.writer().compact()? {
            // While room is scarce, the purge precedes a compaction, which may take long to free any.
            return self.continue_purge(tree, now);
        }
        Ok(true)
    }

    fn observe(&mut self, tree: &Tree, now: Instant) {
        self.peak_free_bytes = self.peak_free_bytes.max(tree.health.space.free());
        if tree.writes() != self.writes {
            self.writes = tree.writes();
            self.last_write = now;
        }
    }

    fn has_paused(&self, now: Instant) -> bool {
        now >= self.last_write + PAUSE
    }

    fn is_full_compaction_due(&self, records: &Records, now: Instant) -> bool {
        let tree = &records.tree;
        let has_changed = |then| self.writes - then > tree.view.load().version.entries() / CHANGED_SHARE;
        self.has_paused(now)
            && FULL_COMPACTION_BYTES.contains(&records.disk_bytes())
            && self.compacted_at.is_none_or(has_changed)
    }

    fn is_purge_due(&self, records: &Records, now: Instant) -> bool {
        let tree = &records.tree;
        let bytes = records.disk_bytes();
        let average_bytes = bytes / tree.view.load().version.entries().max(1);
        let writes = self.purged_at.map_or(u64::MAX, |then| self.writes - then);
        let is_scarce = !tree.health.space.has_room(0);
        let lost_bytes = self.peak_free_bytes.saturating_sub(tree.health.space.free());
        if is_scarce && writes > 0 && lost_bytes >= tree.sizes.memtable_at(0) {
            // Tombstones of long keys could use up the reserve within the interval.
            return true;
        }
        let may_free_much = writes.saturating_mul(average_bytes) >= DELETED_BYTES;
        let interval = match writes {
            _ if is_scarce && (writes > 0 || !self.was_thorough) => SHORT_INTERVAL,
            0 => return false,
            _ if may_free_much && self.has_paused(now) => SHORT_INTERVAL,
            _ if may_free_much => USUAL_INTERVAL,
            _ => LONG_INTERVAL,
        };
        bytes >= FULL_COMPACTION_BYTES.start.min(tree.sizes.memtable) && now >= self.interval_start + interval
    }

    /// Returns `false` if no purge is running.
    fn continue_purge(&mut self, tree: &Tree, now: Instant) -> Result<bool, Error> {
        let Some(purge) = &mut self.purge else { return Ok(false) };
        if tree.writer().purge(&mut purge.pass)? {
            return Ok(true);
        }
        self.was_thorough = purge.pass.is_thorough;
        self.interval_start = now;
        if purge.pass.purged_tables == 0 {
            self.interval_start += (now - purge.began) * FRUITLESS_FACTOR;
        } else {
            // The freed room may suffice for tables that this pass had to skip.
            self.purged_at = None;
        }
        if tree.disk_bytes() < purge.bytes_before / 2 {
            self.compacted_at = None;
        }
        self.purge = None;
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
