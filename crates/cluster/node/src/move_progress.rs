//! The bytes that still have to move, and the time that they will take.
//!
//! The size of each move is estimated once, by the first call that sees it. Later calls only subtract the moves that
//! have ended, which also gives the speed. So a move counts in full until its end.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_model::{Moment, PartitionId};
use slipring_raft_host::Shards;
use slipring_requests::{LocalNode, Ranges};
use slipring_ring::{Layout, MoveId};
use slipring_tasks::Boxed;

use crate::plan::sizes::SizeEstimator;

/// The time that replicas have for each question of an estimate.
const PATIENCE: Duration = Duration::from_millis(500);
/// The pause after an estimate that has failed.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The speed is the mean over about this time, from readings that are at least `READING_INTERVAL` apart.
const SPEED_WINDOW: Duration = Duration::from_secs(30);
const READING_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of all moves. Each figure is an estimate, and `None` while it is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveProgress {
    /// The bytes that still have to move.
    pub bytes_left: Option<u64>,
    /// The recent speed.
    pub bytes_per_second: Option<u64>,
    /// The time until the last move ends.
    pub seconds_left: Option<u64>,
}

/// What a node remembers of the moves between two requests for its status.
#[derive(Default)]
pub(crate) struct MoveTracker(Mutex<Tracked>);

#[derive(Default)]
struct Tracked {
    /// The bytes of each move that is under way, if they are known.
    bytes: BTreeMap<MoveId, Option<u64>>,
    /// The bytes of the moves that have ended.
    moved: u64,
    /// Earlier values of `moved`, the oldest first.
    readings: VecDeque<(Moment, u64)>,
    /// No estimate begins before this time.
    estimates_from: Moment,
}

impl MoveTracker {
    /// The progress of the moves, or `None` if nothing moves. Asks other nodes only about moves that are new.
    pub(crate) fn progress<'a>(
        &'a self,
        local: &'a LocalNode,
        ranges: &'a Ranges,
        shards: &'a Shards,
    ) -> Boxed<'a, Option<MoveProgress>> {
        Boxed::new(async move {
            let view = local.view();
            let copies = new_copies(&view.layout);
            let unknown = {
                let mut tracked = self.0.lock();
                tracked.follow(local.now(), &copies);
                tracked.begin_estimate(local.now())
            };
            if !unknown.is_empty() {
                let own_shards = &shards.own();
                let estimator =
                    SizeEstimator { local, ranges, own_shards, patience: PATIENCE, may_scan: false };
                let wanted = unknown.iter().map(|id| (id.table, PartitionId(id.partition))).collect();
                let sizes = estimator.sizes(&view.layout, &wanted).await;
                let mut estimates = BTreeMap::new();
                for id in unknown.iter().filter(|id| !sizes.incomplete.contains(&id.table)) {
                    let amount = sizes.amounts.get(&(id.table, PartitionId(id.partition)));
                    let count = copies.get(id).copied().unwrap_or(0);
                    estimates.insert(*id, amount.map_or(0, |amount| amount.bytes).saturating_mul(count));
                }
                self.0.lock().end_estimate(&estimates);
            }
            view.layout.is_moving().then(|| self.0.lock().progress(local.now()))
        })
    }
}

/// The number of copies that each move creates, if it creates any.
fn new_copies(layout: &Layout) -> BTreeMap<MoveId, u64> {
    let mut copies = BTreeMap::new();
    for (id, holders) in layout.moves() {
        for next in holders.target() {
            if !holders.replicas.iter().any(|replica| replica.node == next.node) {
                *copies.entry(id).or_insert(0) += 1;
            }
        }
    }
    copies
}

impl Tracked {
    /// Notes which moves are under way.
    fn follow(&mut self, now: Moment, moves: &BTreeMap<MoveId, u64>) {
        for (id, bytes) in &self.bytes {
            if !moves.contains_key(id) {
                self.moved = self.moved.saturating_add(bytes.unwrap_or(0));
            }
        }
        // A change of the layout may have cancelled moves, whose bytes would count as speed.
        if moves.keys().any(|id| !self.bytes.contains_key(id)) {
            self.readings.clear();
        }
        self.bytes = moves.keys().map(|id| (*id, self.bytes.get(id).copied().flatten())).collect();
        if self.readings.back().is_none_or(|(at, _)| now.since(*at) >= READING_INTERVAL) {
            self.readings.push_back((now, self.moved));
        }
        while self.readings.get(1).is_some_and(|(at, _)| now.since(*at) >= SPEED_WINDOW) {
            self.readings.pop_front();
        }
    }

    /// The moves that the caller must estimate. Concurrent callers get none.
    fn begin_estimate(&mut self, now: Moment) -> BTreeSet<MoveId> {
        if now < self.estimates_from {
            return BTreeSet::new();
        }
        let unknown: BTreeSet<MoveId> =
            self.bytes.iter().filter(|(_, bytes)| bytes.is_none()).map(|(id, _)| *id).collect();
        if !unknown.is_empty() {
            self.estimates_from = now.after(RETRY_AFTER);
        }
        unknown
    }

    fn end_estimate(&mut self, estimates: &BTreeMap<MoveId, u64>) {
        for (id, bytes) in &mut self.bytes {
            *bytes = estimates.get(id).copied().or(*bytes);
        }
        if self.bytes.values().all(Option::is_some) {
            self.estimates_from = Moment::default();
        }
    }

    fn progress(&self, now: Moment) -> MoveProgress {
        let bytes_left =
            self.bytes.values().try_fold(0, |sum: u64, bytes| Some(sum.saturating_add((*bytes)?)));
        let bytes_per_second = self.readings.front().and_then(|(at, moved)| {
            let elapsed = now.since(*at);
            let speed = ((self.moved - moved) as f64 / elapsed.as_secs_f64()) as u64;
            (elapsed >= READING_INTERVAL && speed > 0).then_some(speed)
        });
        let seconds_left = bytes_left.zip(bytes_per_second).map(|(bytes, speed)| bytes.div_ceil(speed));
        MoveProgress { bytes_left, bytes_per_second, seconds_left }
    }
}

#[cfg(test)]
mod tests {
    use slipring_ring::TableId;

    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::default().after(Duration::from_secs(seconds))
    }

    /// The moves of some partitions, each with the same number.
    fn moves(partitions: std::ops::Range<u16>, number: u64) -> BTreeMap<MoveId, u64> {
        partitions.map(|partition| (MoveId { table: TableId(3), partition, session: 1 }, number)).collect()
    }

    fn figures(tracked: &mut Tracked, seconds: u64, partitions: std::ops::Range<u16>) -> [Option<u64>; 3] {
        tracked.follow(at(seconds), &moves(partitions, 1));
        let MoveProgress { bytes_left, bytes_per_second, seconds_left } = tracked.progress(at(seconds));
        [bytes_left, bytes_per_second, seconds_left]
    }

    #[test]
    fn moves_that_have_ended_give_the_speed() {
        let mut tracked = Tracked::default();
        assert_eq!(figures(&mut tracked, 0, 0..10), [None; 3]);
        tracked.end_estimate(&moves(0..10, 1_000));
        assert_eq!(figures(&mut tracked, 0, 0..10), [Some(10_000), None, None]);
        assert_eq!(figures(&mut tracked, 4, 2..10), [Some(8_000), Some(500), Some(16)]);
        assert_eq!(figures(&mut tracked, 40, 2..10), [Some(8_000), None, None], "the moves stand still");
        assert_eq!(figures(&mut tracked, 41, 20..22), [None; 3], "other moves have replaced them");
    }

    #[test]
    fn each_move_is_estimated_once_unless_that_fails() {
        let mut tracked = Tracked::default();
        tracked.follow(at(0), &moves(0..4, 1));
        assert_eq!(tracked.begin_estimate(at(0)).len(), 4);
        tracked.end_estimate(&moves(0..3, 1_000));
        assert_eq!(tracked.begin_estimate(at(9)).len(), 0);
        assert_eq!(tracked.begin_estimate(at(10)).len(), 1);
        tracked.end_estimate(&moves(3..4, 1_000));
        assert_eq!(tracked.begin_estimate(at(11)).len(), 0);
        tracked.follow(at(12), &moves(0..6, 1));
        assert_eq!(tracked.begin_estimate(at(12)).len(), 2);
    }
}
