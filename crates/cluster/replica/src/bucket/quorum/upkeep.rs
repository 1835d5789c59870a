//! Background work on whole partitions: scrub, and the removal of expired values.
//!
//! The work goes page by page. Each page takes its time from the background budget.

use slipring_model::{Error, PartitionId, Position, planted, record_name};
use slipring_tasks::lock;

use crate::bucket::records::live::{Counts, Effect};
use crate::bucket::write_set::WriteSet;
use crate::bucket::{Partition, QuorumReplica};
use crate::budget::{Backlog, Budget, Class, PIECE_RECORDS};
use crate::failure::stored;

/// The number of partitions that one piece checks for expired values.
const PIECE_PARTITIONS: usize = 256;
/// The number of expired values of one partition that the backlog counts at most.
const BACKLOG_COUNTED: usize = 1024;

/// The times that decide which values are removed.
#[derive(Clone, Copy, Debug)]
pub struct DropTimes {
    /// The agreed time, in Unix milliseconds.
    pub now_ms: u64,
    /// The node removes values that expired at this time or before.
    pub drop_ms: u64,
}

/// The result of one piece of removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dropped {
    /// The number of values that this piece removed.
    pub count: usize,
    /// The partition of the next piece, if there may be more work.
    pub next: Option<PartitionId>,
}

impl QuorumReplica {
    /// Reads every record of a partition. Notes damage for repair. It serves strong buckets too.
    pub async fn scrub(&self, partition: PartitionId, budget: &Budget) -> Result<(), Error> {
        let (mut next, end) = (Some(partition.start(self.bits)), partition.end(self.bits));
        while let Some(from) = next {
            next = budget.run(Class::Upkeep, || self.page(from..=end, PIECE_RECORDS)).await?.1;
        }
        Ok(())
    }

    /// Removes some expired values, starting with the partition `from`: their bytes, or the whole record if this is the
    /// only copy.
    ///
    /// `is_alone` returns whether this node has the only copy of a partition, or `None` if it has no copy. `note` gets the
    /// name of the header of each key that has expired, and the time of the expiry.
    pub fn drop_some(
        &self,
        from: PartitionId,
        times: DropTimes,
        is_alone: impl Fn(PartitionId) -> Option<bool>,
        note: &mut dyn FnMut(&[u8], u64),
    ) -> Result<Dropped, Error> {
        let mut piece = Dropped { count: 0, next: None };
        for (looked, part) in self.partitions.iter().enumerate().skip(from.index()) {
            let partition = PartitionId(looked as u16);
            if piece.count >= PIECE_RECORDS || looked >= from.index() + PIECE_PARTITIONS {
                piece.next = Some(partition);
                break;
            }
            let mut guard = lock(part);
            guard.quorum.awaits_floor = self.policy.is_global() && guard.expiries.is_due(times.drop_ms);
            if guard.is_over || !guard.expiries.is_due(times.now_ms) {
                continue;
            }
            let Some(is_alone) = is_alone(partition) else { continue };
            let limit = PIECE_RECORDS - piece.count;
            let drop_ms = self.safe_drop_ms(&guard, times.drop_ms);
            let taken = guard.expiries.take_passed(limit, drop_ms);
            let done = self.drop_at(&mut guard, &taken, (drop_ms, is_alone), note);
            let is_reading = self.read_expiries(&mut guard, partition, times.now_ms);
            // After a failure, read the partition again to find the entries that were taken.
            piece.count += done.inspect_err(|_| guard.expiries.doubt())?;
            if is_reading? || taken.len() == limit {
                piece.next = Some(partition);
                break;
            }
        }
        Ok(piece)
    }

    /// The time up to which values may go. Another cluster may have renewed a value, until the purge shows that its writes have arrived.
    fn safe_drop_ms(&self, partition: &Partition, drop_ms: u64) -> u64 {
        // Planted bug: a region frees an expired key before the other regions have delivered their renewals.
        match self.policy.is_global() && !planted("ExpireBeforeDelivery") {
            true => drop_ms.min(partition.quorum.floors.seen.expired_ms),
            false => drop_ms,
        }
    }

    /// Gives `note` some keys that have expired at `until_ms`. Returns the partition of the next piece if there may be more.
    /// Removes nothing. Each key is noted once, and [`Self::drop_some`] does not report it again.
    ///
    /// # Errors
    /// The engine cannot be read.
    pub fn announce_some(
        &self,
        from: PartitionId,
        until_ms: u64,
        note: &mut dyn FnMut(&[u8], u64),
    ) -> Result<Option<PartitionId>, Error> {
        let mut room = PIECE_RECORDS;
        for partition in (from.0..1 << self.bits).map(PartitionId) {
            let mut guard = self.partition(partition.start(self.bits));
            let mut members = WriteSet::default();
            for (end, at) in guard.expiries.announce(room, until_ms) {
                let visit = &mut |position, name: &[u8], found: Option<&[u8]>| {
                    let cell = self.decode(position, name, found);
                    let Some(cell) = cell.filter(|cell| cell.first_end() == Some(end)) else { return true };
                    if record_name::is_cell(name) {
                        self.doubt_key(name);
                        let counts = Counts::of(&cell);
                        members.add(position, name, found, Effect { was: counts, is: counts });
                    } else {
                        note(name, end);
                    }
                    true
                };
                self.engine.scan(self.id, Position(at)..=Position(at), None, visit).map_err(stored)?;
                room -= 1;
            }
            // Clients that cache a key learn of changes from the writes to its records, so these are stored again.
            if !guard.is_over {
                self.store_all(&mut *guard, &members)?;
            }
            if room == 0 {
                return Ok(Some(partition));
            }
        }
        Ok(None)
    }

    /// The number of expired values in the partitions that this node holds, and if there are any, the number of their keys.
    pub fn backlog(&self, drop_ms: u64, is_mine: impl Fn(PartitionId) -> bool) -> Backlog {
        let mine = || (0..1 << self.bits).map(PartitionId).filter(|partition| is_mine(*partition));
        let due_in = |id: PartitionId| {
            let partition = self.partition(id.start(self.bits));
            partition.expiries.passed_up_to(BACKLOG_COUNTED, self.safe_drop_ms(&partition, drop_ms)) as u64
        };
        let due = mine().map(due_in).sum();
        let kept = if due == 0 { 0 } else { mine().map(|at| self.live.keys(at, self.bits)).sum() };
        Backlog { due, kept }
    }

    /// Removes the values that have expired at some positions.
    fn drop_at(
        &self,
        partition: &mut Partition,
        positions: &[Position],
        (drop_ms, is_alone): (u64, bool),
        note: &mut dyn FnMut(&[u8], u64),
    ) -> Result<usize, Error> {
        if positions.is_empty() {
            return Ok(0);
        }
        // Planted bug: a node removes expired values without a tombstone.
        let is_last = is_alone || planted("DropExpired");
        let (mut batch, mut lasting, mut have_cells_died) = (WriteSet::default(), Vec::new(), false);
        let mut record = Vec::new();
        for at in positions {
            let visit = &mut |position, key: &[u8], found: Option<&[u8]>| {
                let Some(cell) = self.decode(position, key, found) else { return true };
                let was = Counts::of(&cell);
                match cell.expired(drop_ms) {
                    Some(expired) => {
                        if record_name::is_cell(key) {
                            self.doubt_key(key);
                            if self.ends_with_last_cell() {
                                self.expiring.add(record_name::split(key).0, &[]);
                            }
                        }
                        let has_cells = expired.cleared().is_some();
                        have_cells_died |= has_cells;
                        let is_kept = !is_last || !expired.is_spent() || has_cells;
                        let is = if is_kept { Counts::without_digest(&expired) } else { Counts::default() };
                        record.clear();
                        expired.encode(&mut record);
                        batch.add(position, key, is_kept.then_some(&record), Effect { was, is });
                    }
                    // The key was written again, or it shares the position of an expired one.
                    None => lasting.extend(was.end.map(|end| (end, position, key.to_vec()))),
                }
                true
            };
            self.engine.scan(self.id, *at..=*at, None, visit).map_err(stored)?;
        }
        self.store_all(partition, &batch)?;
        let expired = batch.records().map(|(_, name, _)| name).zip(batch.effects());
        expired
            .filter(|(name, _)| !record_name::is_cell(name))
            .filter(|(name, effect)| {
                effect.was.end.is_none_or(|end| !partition.expiries.is_announced(end, Position::of(name)))
            })
            .for_each(|(name, effect)| note(name, effect.was.end.unwrap_or_default()));
        lasting.into_iter().for_each(|(end, position, name)| partition.expiries.add(end, position, &name));
        partition.has_dead_cells |= have_cells_died;
        Ok(batch.len())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::{Actor, BucketId, BucketPolicy, Room};
    use slipring_service::{Cells, Context};
    use slipring_storage::{Engine, MemoryEngine};

    use super::*;
    use crate::bucket::CellAddress;

    const BITS: u8 = 1;
    const ENDS_MS: u64 = 100;
    const KEYS: u64 = 3 * PIECE_RECORDS as u64;

    fn open(engine: &Arc<dyn Engine>) -> QuorumReplica {
        let name = "default".parse().expect("a name");
        QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), Arc::clone(engine), BITS)
            .expect("a bucket")
    }

    fn run(bucket: &QuorumReplica, (at, key): (u64, &[u8]), change: impl FnOnce(&mut Cells<'_>)) {
        let actor = Actor { assignment: 1, incarnation: 1 };
        let address = CellAddress {
            position: Position(at),
            key,
            actor,
            is_alone: false,
            others: Room::Ample,
            wall_ms: &|| Some(5),
        };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        bucket.execute(&address, context, 1, |_, cells| change(cells)).expect("there is room");
    }

    /// Writes a key with an expiry time, or without one.
    fn put(bucket: &QuorumReplica, at: u64, end: Option<u64>) {
        run(bucket, (at, b"k"), |cells| cells.put("v", end));
    }

    /// The number of keys of both halves at this time, and the number of those that expire.
    fn count(bucket: &QuorumReplica, now_ms: u64) -> (u64, u64) {
        let both = [PartitionId(0), PartitionId(1)];
        let sum = |count: &dyn Fn(PartitionId) -> u64| both.map(count).iter().sum();
        (sum(&|at| bucket.live(at, BITS, now_ms)), sum(&|at| bucket.ending(at, BITS, now_ms)))
    }

    /// Removes all expired values of the first half. Returns the number of pieces and the number of values.
    fn drop_all(bucket: &QuorumReplica, drop_ms: u64, is_alone: bool) -> (usize, usize) {
        let (mut next, mut pieces, mut count, mut noted) = (Some(PartitionId(0)), 0, 0, 0);
        while let Some(from) = next {
            let times = DropTimes { now_ms: drop_ms.max(ENDS_MS), drop_ms };
            let is_held = |at: PartitionId| (at.0 == 0).then_some(is_alone);
            let note = &mut |_: &[u8], end_ms| noted += usize::from((ENDS_MS..=drop_ms).contains(&end_ms));
            let piece = bucket.drop_some(from, times, is_held, note).expect("nothing fails");
            assert!(piece.count <= PIECE_RECORDS);
            (next, pieces, count) = (piece.next, pieces + 1, count + piece.count);
        }
        assert_eq!(noted, count);
        (pieces, count)
    }

    fn count_all(bucket: &QuorumReplica) {
        for partition in [PartitionId(0), PartitionId(1)] {
            while bucket.count_some(partition).expect("read") {}
        }
        assert!(bucket.finish_counting());
    }

    #[test]
    fn counts_leave_out_expired_values_that_are_still_stored() {
        let bucket = open(&(Arc::new(MemoryEngine::new()) as Arc<dyn Engine>));
        put(&bucket, 0, Some(ENDS_MS));
        put(&bucket, 1, Some(ENDS_MS + 1));
        put(&bucket, u64::MAX, None);
        let counts = [ENDS_MS - 1, ENDS_MS, ENDS_MS + 1].map(|now_ms| count(&bucket, now_ms));
        assert_eq!(counts, [(3, 2), (2, 1), (1, 0)]);
        put(&bucket, 0, None);
        assert_eq!(count(&bucket, ENDS_MS), (3, 1), "the key does not expire any more");
        run(&bucket, (1, b"k"), |cells| cells.remove());
        assert_eq!(count(&bucket, ENDS_MS), (2, 0));
    }

    #[test]
    fn expired_values_are_removed_in_pieces_and_others_stay() {
        for is_alone in [false, true] {
            let bucket = open(&(Arc::new(MemoryEngine::new()) as Arc<dyn Engine>));
            (0..KEYS).for_each(|at| put(&bucket, at, Some(ENDS_MS)));
            put(&bucket, KEYS, Some(ENDS_MS + 1));
            put(&bucket, KEYS + 1, None);
            put(&bucket, u64::MAX, Some(ENDS_MS));
            assert_eq!(drop_all(&bucket, ENDS_MS - 1, is_alone).1, 0);
            assert_eq!(bucket.backlog(ENDS_MS, |at| at.0 == 0), Backlog { due: KEYS, kept: KEYS + 2 });
            let (pieces, count_dropped) = drop_all(&bucket, ENDS_MS, is_alone);
            assert_eq!((pieces > 3, count_dropped), (true, 3 * PIECE_RECORDS));
            assert_eq!(count(&bucket, 0), (3, 2), "no other value was removed");
            let record = bucket.cell(Position(7), b"k").expect("read");
            assert_eq!(record.is_none(), is_alone, "only a single copy removes the whole record");
            assert_eq!(bucket.backlog(ENDS_MS, |at| at.0 == 0).due, 0);
        }
    }

    #[test]
    fn keys_on_one_position_expire_at_their_own_times() {
        let bucket = open(&(Arc::new(MemoryEngine::new()) as Arc<dyn Engine>));
        for (key, end) in [(b"a", ENDS_MS), (b"b", ENDS_MS), (b"c", ENDS_MS + 1)] {
            run(&bucket, (7, key), |cells| cells.put("v", Some(end)));
        }
        assert_eq!(drop_all(&bucket, ENDS_MS, true).1, 2);
        assert_eq!(drop_all(&bucket, ENDS_MS + 1, true).1, 1);
        assert_eq!(count(&bucket, 0), (0, 0));
    }

    #[test]
    fn single_copy_removes_a_sum_together_with_its_value() {
        let bucket = open(&(Arc::new(MemoryEngine::new()) as Arc<dyn Engine>));
        run(&bucket, (0, b"k"), |cells| cells.put("5", Some(ENDS_MS)));
        run(&bucket, (0, b"k"), |cells| cells.add(1));
        assert_eq!((count(&bucket, ENDS_MS - 1), count(&bucket, ENDS_MS)), ((1, 1), (0, 0)));
        assert_eq!(drop_all(&bucket, ENDS_MS, true).1, 1);
        assert_eq!((count(&bucket, 0), bucket.cell(Position(0), b"k").expect("read")), ((0, 0), None));
    }

    #[test]
    fn expiry_times_are_known_again_after_a_restart() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let first = open(&engine);
        (0..KEYS).for_each(|at| put(&first, at, Some(ENDS_MS)));
        let counted = open(&engine);
        count_all(&counted);
        assert_eq!((count(&counted, 0), count(&counted, ENDS_MS)), ((KEYS, KEYS), (0, 0)));
        let stocked = open(&engine);
        assert!(stocked.restore_count(&first.saved_count().expect("it is known")));
        assert_eq!(count(&stocked, 0), (KEYS, KEYS));
        assert_eq!(drop_all(&stocked, ENDS_MS - 1, false).1, 0);
        assert_eq!(count(&stocked, ENDS_MS), (0, 0), "expiry times are read before values are removed");
        assert_eq!(drop_all(&stocked, ENDS_MS, false).1, KEYS as usize);
    }
}
