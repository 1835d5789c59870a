//! The order of the store's work: full tables first, then due merges, then the space of removed records.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use slipring_model::Room;

use super::purge::Purge;
use super::records::Records;
use crate::Error;

/// The time without a write that counts as a pause.
const PAUSE: Duration = Duration::from_secs(10);
/// The bytes of log and store at which a merge of all tables is worth its time. It cannot be interrupted, so a larger store is
/// only purged. A purge leaves the upper levels as they are, and those of an emptied store are smaller than this.
const COMPACTED_BYTES: Range<u64> = 16 * 1024 * 1024..1280 * 1024 * 1024;
/// A merge of all tables needs as many writes since the last one as the store has records, divided by this.
const CHANGED_SHARE: u64 = 4;
/// A purge is due soon if the writes since the last one may have removed so many bytes.
const REMOVED_BYTES: u64 = 4 * 1024 * 1024;
/// The time between two purges without a pause: on a disk with little room, after many writes, and after few.
const INTERVALS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(60), Duration::from_secs(600)];
/// After a purge that freed nothing, the next one waits so many times as long as it took.
const FRUITLESS_RESTS: u32 = 4;

/// The work that is due. The numbers of writes are those of [`Records::changed`].
pub(super) struct Upkeep {
    /// The number of writes, and the time since which it is the same.
    changed: (u64, Instant),
    /// Whether a merge may be due.
    is_unsettled: bool,
    /// The number of writes at the last merge of all tables. `None` if the next one needs no writes.
    compacted: Option<u64>,
    /// The running purge, its begin, and the bytes of the store then.
    purge: Option<(Purge, Instant, u64)>,
    /// The number of writes at the begin of the last purge. `None` if the next one needs no writes.
    purged: Option<u64>,
    was_thorough: bool,
    /// The time from which the interval to the next purge counts.
    rested: Instant,
}

impl Upkeep {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            changed: (0, now),
            is_unsettled: true,
            compacted: Some(0),
            purge: None,
            // The node may have stopped between its removals and their purge.
            purged: None,
            was_thorough: false,
            rested: now,
        }
    }

    /// Does one piece of work. Returns `false` if there is none.
    pub(super) fn step(
        &mut self,
        records: &Records,
        now: Instant,
        is_over: &AtomicBool,
    ) -> Result<bool, Error> {
        let changed = records.changed.load(Ordering::Relaxed);
        if changed != self.changed.0 {
            self.changed = (changed, now);
        }
        let space = &records.health.space;
        // If removals use up the reserve, their writers wait for the purge. Otherwise the disk would refuse them in the end.
        let must_purge = self.purge.is_some() && space.room_for_copy(0) != Room::Ample;
        if self.purge.is_none() && self.is_compaction_due(records, now) {
            self.compacted = Some(changed);
            records.compact(is_over)?;
        } else if self.purge.is_none() && self.is_purge_due(records, now) {
            self.purged = Some(changed);
            records.flush_if_room(is_over)?;
            self.purge = Some((Purge::new(!space.has_room(0)), now, records.store.size().0));
        } else if records.is_full() && !must_purge {
            records.flush(is_over)?;
            self.is_unsettled = true;
        } else if self.is_unsettled {
            self.is_unsettled = records.merge(|merges| merges.next())?;
        } else if let Some((purge, ..)) = &mut self.purge {
            if !records.merge(|merges| purge.step(merges))? {
                self.end_purge(records, now);
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn has_paused(&self, now: Instant) -> bool {
        now >= self.changed.1 + PAUSE
    }

    fn is_compaction_due(&self, records: &Records, now: Instant) -> bool {
        self.has_paused(now) && {
            let (bytes, count) = records.size();
            COMPACTED_BYTES.contains(&bytes)
                && self.compacted.is_none_or(|then| self.changed.0 - then > count / CHANGED_SHARE)
        }
    }

    fn is_purge_due(&self, records: &Records, now: Instant) -> bool {
        let (bytes, count) = records.size();
        let writes = self.purged.map_or(u64::MAX, |then| self.changed.0 - then);
        let is_scarce = !records.health.space.has_room(0);
        let may_free_much = writes.saturating_mul(bytes / count.max(1)) >= REMOVED_BYTES;
        let [short, usual, long] = INTERVALS;
        let interval = match writes {
            _ if is_scarce && (writes > 0 || !self.was_thorough) => short,
            0 => return false,
            _ if may_free_much && self.has_paused(now) => short,
            _ if may_free_much => usual,
            _ => long,
        };
        bytes >= COMPACTED_BYTES.start.min(records.sizes.table) && now >= self.rested + interval
    }

    fn end_purge(&mut self, records: &Records, now: Instant) {
        let Some((purge, began, bytes_before)) = self.purge.take() else { return };
        (self.is_unsettled, self.was_thorough, self.rested) = (true, purge.is_thorough, now);
        if purge.purged == 0 {
            self.rested += (now - began) * FRUITLESS_RESTS;
            return;
        }
        // The last level has shrunk, so tables with further removed records sink into it.
        self.purged = None;
        if records.store.size().0 < bytes_before / 2 {
            self.compacted = None;
        }
    }
}

#[cfg(test)]
mod tests;
