//! The partitions that this node holds, and their assignments. The notes on them survive restarts, so that data of an
//! earlier assignment never counts as data of the current one.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use slipring_model::{BucketId, PartitionId, planted};
use slipring_replica::{BucketView, View};
use slipring_ring::{Layout, MoveId, TableId};
use slipring_storage::MetaStore;
use slipring_tasks::block_in_place;
use slipring_wire::Reply;
use tokio::sync::Notify;

use super::wipe::{close, of_table};

const HELD: &str = "moving/held";
/// The name of the record that lists buckets with a table of their own.
const HELD_OWN: &str = "moving/held/own";
/// The maximum number of moves in one answer. The rest follows when these moves are over.
const TOLD_MAX: usize = 1 << 20;
/// The name of the record with the number of bits that named a partition when the notes were written.
const HELD_BITS: &str = "moving/held/bits";

/// The assignment of the data in each partition, by table and partition.
pub(super) type Held = BTreeMap<(TableId, u16), u64>;

/// The state of moves on this node.
pub struct HeldPartitions {
    notes: Mutex<Notes>,
    /// The moves that this node has taken over since it started.
    done: Mutex<BTreeSet<MoveId>>,
    pub(super) wake_wiper: Notify,
    /// Locked while a view is adopted, and while the removal of leftovers is noted. Neither may see the other half
    /// done.
    turn: Mutex<()>,
}

/// The notes on the data that this node holds.
#[derive(Default)]
struct Notes {
    held: Held,
    /// The buckets with a table of their own that `held` covers. For any other bucket, the notes on the table that it
    /// shares, or has shared, apply.
    own: BTreeSet<BucketId>,
    /// The number of bits that name a partition here. `None` until the first layout, which then has the bits of the founding.
    bits: Option<u8>,
}

impl HeldPartitions {
    /// Reads the notes of earlier starts.
    ///
    /// # Errors
    /// The notes cannot be read.
    pub fn open(meta: &MetaStore) -> Result<Self, slipring_storage::Error> {
        let damaged = |error: serde_json::Error| slipring_storage::Error::Damaged {
            place: "the notes on held partitions".to_owned(),
            detail: error.to_string(),
        };
        let held: Vec<((TableId, u16), u64)> = match meta.get(HELD)? {
            Some(json) => serde_json::from_slice(&json).map_err(damaged)?,
            None => Vec::new(),
        };
        let own = match meta.get(HELD_OWN)? {
            Some(json) => serde_json::from_slice(&json).map_err(damaged)?,
            None => BTreeSet::new(),
        };
        let bits = match meta.get(HELD_BITS)? {
            Some(json) => Some(serde_json::from_slice(&json).map_err(damaged)?),
            None => None,
        };
        Ok(Self {
            notes: Mutex::new(Notes { held: held.into_iter().collect(), own, bits }),
            done: Mutex::default(),
            wake_wiper: Notify::new(),
            turn: Mutex::default(),
        })
    }

    /// Locks out the adoption of a view, and notes on removed leftovers.
    pub fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock()
    }

    /// Closes the partitions of a coming view that contain leftovers, so that they refuse requests. A partition without
    /// leftovers is noted under its current assignment at once.
    ///
    /// # Errors
    /// The notes cannot be written.
    pub fn close_leftovers(&self, meta: &MetaStore, view: &View) -> Result<(), slipring_storage::Error> {
        self.carry_over(&view.layout);
        let (left, clean): (Vec<_>, Vec<_>) = self.leftovers(view).into_iter().partition(Leftover::has_data);
        close(view, &left);
        if !clean.is_empty() {
            self.settle(meta, &clean)?;
        }
        if !left.is_empty() {
            self.wake_wiper.notify_one();
        }
        Ok(())
    }

    /// The moves that this node has taken over, as the answer to a peer.
    pub(crate) fn taken_over(&self) -> Reply {
        let told = |id: &MoveId| (id.table.0, id.partition, id.session);
        Reply::TakenOver(self.done.lock().iter().take(TOLD_MAX).map(told).collect())
    }

    pub(super) fn is_done(&self, id: MoveId) -> bool {
        self.done.lock().contains(&id)
    }

    pub(super) fn finish(&self, id: MoveId) {
        self.done.lock().insert(id);
    }

    /// Forgets moves that are over.
    pub(super) fn forget_others(&self, under_way: &BTreeSet<MoveId>) {
        self.done.lock().retain(|id| under_way.contains(id));
    }

    /// Applies the notes on a partition to its parts after `layout` has split it. The notes on disk stay as they are
    /// until the next write, because a restart applies them in the same way. Returns `false` if `layout` is older than
    /// a known split.
    #[must_use]
    pub fn split(&self, layout: &Layout) -> bool {
        let mut notes = self.notes.lock();
        let was = notes.bits.unwrap_or(layout.bits_founded());
        let Some(more) = layout.bits().checked_sub(was) else { return false };
        if more > 0 {
            let held = std::mem::take(&mut notes.held);
            notes.held = held.into_iter().flat_map(|whole| parts(whole, more)).collect();
        }
        notes.bits = Some(layout.bits());
        true
    }

    /// Applies the notes on a shared table to the new table of a bucket that has left it. The notes on disk stay as
    /// they are until the next write, because a restart applies them in the same way.
    pub(super) fn carry_over(&self, layout: &Layout) {
        let mut notes = self.notes.lock();
        let Notes { held, own, .. } = &mut *notes;
        own.retain(|id| layout.buckets().contains_key(id));
        for (id, bucket) in layout.buckets() {
            let Some(made_with) = bucket.made_with.filter(|_| own.insert(*id)) else { continue };
            let (shared, table) = (TableId::shared(made_with), bucket.table(*id));
            let noted = held.range((shared, 0)..=(shared, u16::MAX));
            let carried: Held = noted.map(|((_, partition), now)| ((table, *partition), *now)).collect();
            // Planted bug: a node forgets which data of a bucket it holds when the bucket gets its own table.
            if !planted("ForgetHeld") {
                held.extend(carried);
            }
        }
    }

    /// The partitions with data of another assignment than the one in the view. If the view is older than a split that
    /// this node knows, the result is empty.
    pub(super) fn leftovers(&self, view: &View) -> Vec<Leftover> {
        let notes = self.notes.lock();
        if notes.bits != Some(view.bits) {
            return Vec::new();
        }
        let held = &notes.held;
        let now = assignments(view);
        let differs = |key: &(TableId, u16)| held.get(key) != now.get(key);
        let keys: BTreeSet<(TableId, u16)> = held.keys().chain(now.keys()).copied().filter(differs).collect();
        let leftover = |key: (TableId, u16)| Leftover {
            table: key.0,
            partition: PartitionId(key.1),
            bits: view.bits,
            had: held.get(&key).copied(),
            now: now.get(&key).copied(),
        };
        keys.into_iter().map(leftover).collect()
    }

    /// Whether a leftover is still one in this view.
    pub(super) fn is_left(&self, view: &View, leftover: &Leftover) -> bool {
        let notes = self.notes.lock();
        let now = of_table(view, leftover.table).next().and_then(|bucket| {
            let place = bucket.places.get(leftover.partition.index())?;
            place.mine
        });
        let had = notes.held.get(&(leftover.table, leftover.partition.0)).copied();
        let bits = Some(leftover.bits);
        bits == notes.bits && leftover.bits == view.bits && (had, now) == (leftover.had, leftover.now)
    }

    /// Notes that the data of these partitions now belongs to their current assignment.
    pub(super) fn settle(
        &self,
        meta: &MetaStore,
        settled: &[Leftover],
    ) -> Result<(), slipring_storage::Error> {
        let mut notes = self.notes.lock();
        let mut next = notes.held.clone();
        for leftover in settled.iter().filter(|leftover| notes.bits == Some(leftover.bits)) {
            let key = (leftover.table, leftover.partition.0);
            match leftover.now {
                Some(assignment) => next.insert(key, assignment),
                None => next.remove(&key),
            };
        }
        let list: Vec<_> = next.iter().collect();
        let list = serde_json::to_vec(&list).expect("numbers are plain data");
        let own = serde_json::to_vec(&notes.own).expect("numbers are plain data");
        let bits = notes.bits.map(|bits| serde_json::to_vec(&bits).expect("a number is plain data"));
        let bits = bits.iter().map(|bits| (HELD_BITS, bits.as_slice()));
        let all = bits.chain([(HELD, list.as_slice()), (HELD_OWN, own.as_slice())]);
        block_in_place(|| meta.put(&all.collect::<Vec<_>>()))?;
        notes.held = next;
        Ok(())
    }
}

/// A partition with data on this node that does not belong to its current assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leftover {
    pub(super) table: TableId,
    pub(super) partition: PartitionId,
    /// The number of bits that name the partition.
    pub(super) bits: u8,
    /// The assignment that left data here. `None` if there is no data.
    pub(super) had: Option<u64>,
    pub(super) now: Option<u64>,
}

impl Leftover {
    /// Whether there may be data here that must be removed first.
    pub(super) fn has_data(&self) -> bool {
        // Planted bug: data from an earlier assignment counts as data of the new one.
        self.had.is_some() && !planted("KeepLeftovers")
    }
}

/// Returns the notes on the parts of a partition after some splits.
fn parts(
    ((table, partition), assignment): ((TableId, u16), u64),
    splits: u8,
) -> impl Iterator<Item = ((TableId, u16), u64)> {
    let first = u32::from(partition) << splits;
    let parts = first..first + (1 << splits);
    parts.filter_map(move |part| Some(((table, u16::try_from(part).ok()?), assignment)))
}

fn assignments(view: &View) -> Held {
    let of_bucket = |bucket: &BucketView| {
        let table = bucket.table;
        let places = bucket.places.iter().enumerate();
        places
            .filter_map(move |(partition, place)| Some(((table, partition as u16), place.mine?)))
            .collect::<Vec<_>>()
    };
    view.quorum_buckets().flat_map(of_bucket).collect()
}

#[cfg(test)]
mod tests {
    use slipring_ring::NodeState;
    use slipring_samples::{arrive, create_bucket, give_state, node, respread, settled, split, view_of};

    use super::*;

    /// Reads the notes as a start that uses `layout`.
    fn open(meta: &MetaStore, layout: &Layout) -> HeldPartitions {
        let held = HeldPartitions::open(meta).expect("open");
        assert!(held.split(layout), "it is the newest one known");
        held
    }

    fn store() -> (tempfile::TempDir, MetaStore) {
        let folder = tempfile::tempdir().expect("a folder");
        let meta = MetaStore::open(&folder.path().join("meta")).expect("a store");
        (folder, meta)
    }

    #[test]
    fn held_partitions_are_remembered_until_noted_as_gone() {
        let (_folder, meta) = store();
        let mut layout = settled(3);
        let held = view_of(&layout, 1);
        let fresh = open(&meta, &layout).leftovers(&held);
        assert!(fresh.iter().any(|leftover| leftover.table == TableId(2)) && !fresh.is_empty());
        assert!(fresh.iter().all(|leftover| leftover.now.is_some() && !leftover.has_data()));
        open(&meta, &layout).settle(&meta, &fresh).expect("noted");
        let again = open(&meta, &layout);
        assert_eq!(again.leftovers(&held), []);

        give_state(&mut layout, 1, NodeState::Drained);
        arrive(&mut layout);
        let drained = view_of(&layout, 1);
        let left = again.leftovers(&drained);
        let gone = |leftover: &Leftover| Leftover { had: leftover.now, now: None, ..*leftover };
        assert_eq!(left, fresh.iter().map(gone).collect::<Vec<_>>());
        assert!(left.iter().all(Leftover::has_data));
        assert!(left.iter().all(|leftover| again.is_left(&drained, leftover)));
        assert!(left.iter().all(|leftover| !again.is_left(&held, leftover)), "it is held again there");
        again.settle(&meta, &left).expect("noted");
        assert!(!left.iter().any(|leftover| again.is_left(&drained, leftover)), "it is gone");
        assert_eq!(again.leftovers(&drained), []);
        assert_eq!(open(&meta, &layout).leftovers(&held), fresh);
    }

    #[test]
    fn notes_on_a_partition_apply_to_its_parts_after_restarts() {
        let (_folder, meta) = store();
        let mut layout = settled(3);
        let whole = view_of(&layout, 1);
        let held = open(&meta, &layout);
        held.settle(&meta, &held.leftovers(&whole)).expect("noted");
        split(&mut layout);
        split(&mut layout);
        let cut = view_of(&layout, 1);
        for held in [held, HeldPartitions::open(&meta).expect("open")] {
            assert_eq!(
                held.leftovers(&cut),
                [],
                "there are no leftovers before the number of partitions is known"
            );
            assert!(held.split(&layout));
            assert_eq!(held.leftovers(&cut), []);
            assert_eq!(held.leftovers(&whole), [], "one bit now names another partition");
        }
        give_state(&mut layout, 1, NodeState::Drained);
        arrive(&mut layout);
        let drained = view_of(&layout, 1);
        let left = open(&meta, &layout).leftovers(&drained);
        let parts =
            left.iter().filter(|leftover| leftover.table == TableId(3)).map(|leftover| leftover.partition.0);
        assert_eq!(parts.collect::<Vec<_>>(), (0..8).collect::<Vec<_>>());
        assert!(left.iter().all(Leftover::has_data));
        let (some, rest) = left.split_at(3);
        open(&meta, &layout).settle(&meta, some).expect("noted");
        assert_eq!(open(&meta, &layout).leftovers(&drained), rest, "later notes name the parts");
        assert!(!open(&meta, &layout).split(&settled(3)), "the layout is older than a known split");
    }

    #[test]
    fn notes_without_bits_name_the_partitions_of_the_founding() {
        let (_folder, meta) = store();
        let mut layout = settled(1);
        let assignments = assignments(&view_of(&layout, 1));
        let list = serde_json::to_vec(&assignments.iter().collect::<Vec<_>>()).expect("numbers");
        meta.put(&[(HELD, &list)]).expect("kept");
        assert_eq!(open(&meta, &layout).leftovers(&view_of(&layout, 1)), []);
        split(&mut layout);
        assert_eq!(open(&meta, &layout).leftovers(&view_of(&layout, 1)), []);
    }

    #[test]
    fn removal_from_before_a_split_is_not_noted() {
        let (_folder, meta) = store();
        let mut layout = settled(3);
        let held = open(&meta, &layout);
        let fresh = held.leftovers(&view_of(&layout, 1));
        split(&mut layout);
        assert!(held.split(&layout));
        held.settle(&meta, &fresh).expect("nothing is noted");
        let cut = view_of(&layout, 1);
        assert_eq!(held.leftovers(&cut).len(), assignments(&cut).len());
    }

    /// Adopts a layout on node 1 and notes that the leftovers are removed. Returns those that had data.
    fn adopt(held: &HeldPartitions, meta: &MetaStore, layout: &Layout) -> Vec<Leftover> {
        assert!(held.split(layout), "it is the newest one known");
        held.carry_over(layout);
        let left = held.leftovers(&view_of(layout, 1));
        held.settle(meta, &left).expect("noted");
        left.into_iter().filter(Leftover::has_data).collect()
    }

    #[test]
    fn notes_on_a_bucket_follow_it_to_its_own_table() {
        let (_folder, meta) = store();
        let mut layout = settled(4);
        create_bucket(&mut layout, "other");
        let held = HeldPartitions::open(&meta).expect("open");
        assert_eq!(adopt(&held, &meta, &layout), []);
        respread(&mut layout, 700, 4);
        // The notes in memory, and the notes that a start after a crash reads from disk.
        for held in [held, open(&meta, &layout)] {
            held.carry_over(&layout);
            let left = held.leftovers(&view_of(&layout, 1));
            assert!(left.iter().all(|leftover| !leftover.has_data()), "nothing is left over: {left:?}");
        }
        let again = HeldPartitions::open(&meta).expect("open");
        assert_eq!(adopt(&again, &meta, &layout), []);
        arrive(&mut layout);
        for index in [701, 702, 703] {
            respread(&mut layout, index, if index == 702 { 4 } else { 1 });
            arrive(&mut layout);
        }
        let left = adopt(&HeldPartitions::open(&meta).expect("open"), &meta, &layout);
        let own = layout.table_of(BucketId(0)).expect("it is there");
        assert!(!left.is_empty() && left.iter().all(|leftover| leftover.table == own), "{left:?}");
    }

    #[test]
    fn notes_survive_a_split_and_an_own_table_in_either_order() {
        for is_split_first in [true, false] {
            let (_folder, meta) = store();
            let mut layout = settled(4);
            create_bucket(&mut layout, "other");
            assert_eq!(adopt(&open(&meta, &layout), &meta, &layout), []);
            if is_split_first {
                split(&mut layout);
                respread(&mut layout, 700, 4);
            } else {
                respread(&mut layout, 700, 4);
                arrive(&mut layout);
                split(&mut layout);
            }
            let left = adopt(&open(&meta, &layout), &meta, &layout);
            assert_eq!(left, [], "split first: {is_split_first}");
            assert_eq!(open(&meta, &layout).leftovers(&view_of(&layout, 1)), []);
        }
    }

    #[test]
    fn node_removes_copies_that_were_reassigned_in_its_absence() {
        let held = |layout: &Layout| layout.holders(BucketId(0), PartitionId(0)).expect("held").clone();
        let (_folder, meta) = store();
        let mut layout = settled(3);
        let asleep = HeldPartitions::open(&meta).expect("open");
        assert_eq!(adopt(&asleep, &meta, &layout), []);
        // The second bucket keeps the shared table in use. The first bucket then leaves the node and returns.
        create_bucket(&mut layout, "other");
        respread(&mut layout, 700, 1);
        arrive(&mut layout);
        let is_without = held(&layout).of(node(1)).is_none();
        respread(&mut layout, 701, 3);
        arrive(&mut layout);
        let partitions = (0..layout.partition_count()).map(PartitionId);
        let moved = partitions.filter(|partition| {
            let holders = layout.holders(BucketId(0), *partition).expect("held");
            holders.of(node(1)).is_some_and(|replica| replica.assignment >> 3 == 701)
        });
        let moved: Vec<PartitionId> = moved.collect();
        assert!(!moved.is_empty() || !is_without);
        let left = adopt(&asleep, &meta, &layout);
        assert_eq!(left.iter().map(|leftover| leftover.partition).collect::<Vec<_>>(), moved);
        assert!(left.iter().all(|leftover| leftover.now.is_some_and(|now| now >> 3 == 701)), "{left:?}");
    }

    #[test]
    fn notes_from_before_own_tables_are_read() {
        let (_folder, meta) = store();
        let layout = settled(3);
        let now = assignments(&view_of(&layout, 1));
        let list: Vec<((u8, u16), u64)> =
            now.iter().map(|((table, partition), held)| ((table.0 as u8, *partition), *held)).collect();
        meta.put(&[(HELD, &serde_json::to_vec(&list).expect("numbers"))]).expect("kept");
        let held = open(&meta, &layout);
        assert_eq!(held.leftovers(&view_of(&layout, 1)), []);
        held.settle(&meta, &[]).expect("noted");
        let written = meta.get(HELD).expect("read").expect("there");
        assert_eq!(serde_json::from_slice::<Vec<((u8, u16), u64)>>(&written).expect("as before"), list);
    }

    #[test]
    fn taken_over_moves_are_reported_while_under_way() {
        let (_folder, meta) = store();
        let held = HeldPartitions::open(&meta).expect("open");
        let [first, second] = [1, 2].map(|partition| MoveId { table: TableId(3), partition, session: 70 });
        held.finish(first);
        assert!(held.is_done(first) && !held.is_done(second));
        held.finish(second);
        assert_eq!(held.taken_over(), Reply::TakenOver(vec![(3, 1, 70), (3, 2, 70)]));
        held.forget_others(&BTreeSet::from([second]));
        assert!(!held.is_done(first) && held.is_done(second));
    }
}
