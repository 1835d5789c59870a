//! The lineages of global buckets, and the commands with which a cluster follows the others. `repair/global.rs` proposes them.
//!
//! Copies may be merged only if they have passed the same rounds of the purge. Otherwise one could bring back keys that the other
//! has deleted. So each round has a random id, and names the round before it.
//!
//! Invariant: all partitions of a global bucket have the same floors, in every cluster with the same round.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, BucketName, BucketPolicy, Floor, Floors};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Applied, Layout, Refused};

/// The number of deleted global buckets that the layout remembers. A cluster that misses more deletions brings the oldest buckets back.
const DELETIONS_KEPT: usize = 1_000;

/// The last round of the purge of a global bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The number of rounds.
    pub rounds: u64,
    /// The id of the last one. Before the first, the tag of the bucket that was created.
    pub id: u64,
    /// The id before it. Before the first round, that of a deleted bucket with the same name, or 0.
    pub parent: u64,
    /// Whether the last one has only raised the fence.
    pub is_fence: bool,
}

/// The relation of one lineage to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kinship {
    /// Both have the same round.
    Same,
    /// It has one round more.
    Ahead,
    /// It has one round less.
    Behind,
    /// The buckets were created apart, and neither has had a round. They may become one.
    Twin,
    /// They must not be merged.
    Apart,
}

/// A change with which a cluster follows the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GlobalChange {
    /// Creates a bucket that another cluster has.
    Create {
        /// Its name.
        name: BucketName,
        /// Its policy.
        policy: BucketPolicy,
        /// Its lineage.
        lineage: Lineage,
        /// Its floors. Their epochs do not count.
        floors: Floors,
    },
    /// Takes the lineage of a twin, or the next round.
    Follow {
        /// The bucket.
        bucket: BucketId,
        /// Its new lineage.
        lineage: Lineage,
        /// The floor that the round seals.
        sealed: Floor,
    },
    /// Deletes a bucket that another cluster has deleted.
    Delete(BucketId),
    /// Names the cluster's membership in a federation.
    Seat(Seat),
}

/// A membership in a federation. A deletion spreads only within it, and only to the members of that time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seat {
    /// Changes when the cluster joins or leaves.
    pub id: u64,
    /// The highest number of a member so far.
    pub last_member: u32,
}

/// The state of all global buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Globals {
    lineages: BTreeMap<BucketId, Lineage>,
    tags: BTreeMap<BucketId, u64>,
    /// Each with the last member of its time.
    deleted: Vec<(BucketName, Lineage, u32)>,
    seat: Option<Seat>,
    /// The buckets that merge by intent.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) with_intents: BTreeSet<BucketId>,
    /// Those of them whose cells need a later protocol version, with that version.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) cell_levels: BTreeMap<BucketId, u8>,
    /// Whether this cluster was removed from its federation, or has lost its votes there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_excluded: bool,
}

impl Globals {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Lineage {
    /// The relation of this lineage to another.
    #[must_use]
    pub fn to(self, other: Self) -> Kinship {
        let follows = |later: Self, earlier: Self| {
            later.parent == earlier.id && later.rounds.checked_sub(1) == Some(earlier.rounds)
        };
        match self.rounds.max(other.rounds) {
            _ if self == other => Kinship::Same,
            // A bucket that replaces a deleted one must not merge with a copy of that.
            0 if self.parent == other.parent => Kinship::Twin,
            _ if follows(self, other) => Kinship::Ahead,
            _ if follows(other, self) => Kinship::Behind,
            _ => Kinship::Apart,
        }
    }

    /// The lineage after a round with this id.
    #[must_use]
    pub fn next(self, id: u64) -> Self {
        Self { rounds: self.rounds + 1, id, parent: self.id, is_fence: false }
    }
}

impl Layout {
    /// The number that tells a bucket of this cluster from all others. It takes eight bytes in a dot.
    #[must_use]
    pub fn tag(&self, bucket: BucketId) -> u64 {
        self.globals.tags.get(&bucket).copied().unwrap_or_else(|| self.new_tag(bucket.0.into()))
    }

    fn new_tag(&self, seed: u64) -> u64 {
        xxh3_64_with_seed(&self.cluster.0, seed) >> 9 | 1 << 54
    }

    /// Gives a new global bucket its tag and its lineage.
    pub(super) fn note_creation(&mut self, bucket: BucketId, name: &BucketName) {
        // A cluster that is restored from an old copy gives the same number again, but its nodes have new starts.
        let tag = self.new_tag(self.nodes.values().fold(bucket.0.into(), |seed, node| seed ^ node.boot));
        let deleted = self.globals.deleted.iter().rfind(|(of, ..)| of == name);
        let parent = deleted.map_or(0, |(_, lineage, _)| lineage.id);
        self.globals.lineages.insert(bucket, Lineage { id: tag, parent, ..Lineage::default() });
        self.globals.tags.insert(bucket, tag);
    }

    /// The lineage of a global bucket.
    #[must_use]
    pub fn lineage(&self, bucket: BucketId) -> Option<Lineage> {
        let first = || Lineage { id: self.tag(bucket), ..Lineage::default() };
        let is_global = self.buckets.get(&bucket)?.policy.is_global();
        is_global.then(|| self.globals.lineages.get(&bucket).copied().unwrap_or_else(first))
    }

    /// If this cluster has deleted a global bucket during its membership `seat`: the last member of that time.
    #[must_use]
    pub fn deleted_global(&self, seat: u64, name: &BucketName, lineage: Lineage) -> Option<u32> {
        self.deletion(name, lineage).filter(|_| self.globals.seat.is_none_or(|known| known.id == seat))
    }

    /// Whether the layout needs [`GlobalChange::Seat`].
    #[must_use]
    pub fn lacks_seat(&self, seat: Seat) -> bool {
        let is_known = |known: Seat| known.id == seat.id && known.last_member >= seat.last_member;
        !self.globals.is_empty() && !self.globals.seat.is_some_and(is_known)
    }

    fn deletion(&self, name: &BucketName, lineage: Lineage) -> Option<u32> {
        let is_it = |deleted: &Lineage| !matches!(deleted.to(lineage), Kinship::Twin | Kinship::Apart);
        self.globals
            .deleted
            .iter()
            .rfind(|(of, deleted, _)| of == name && is_it(deleted))
            .map(|(.., last)| *last)
    }

    /// Remembers a bucket that is about to be deleted, if it is global.
    pub(super) fn note_deletion(&mut self, bucket: BucketId, name: &BucketName) {
        let lineage = self.lineage(bucket);
        let Globals { lineages, tags, deleted, seat, with_intents, cell_levels, .. } = &mut self.globals;
        deleted.extend(lineage.map(|lineage| (name.clone(), lineage, seat.unwrap_or_default().last_member)));
        deleted.drain(..deleted.len().saturating_sub(DELETIONS_KEPT));
        lineages.remove(&bucket);
        tags.remove(&bucket);
        with_intents.remove(&bucket);
        cell_levels.remove(&bucket);
    }

    pub(super) fn change_global(&mut self, index: u64, change: &GlobalChange) -> Result<Applied, Refused> {
        match change {
            GlobalChange::Create { name, .. } if self.bucket_named(&name.to_string()).is_some() => {}
            GlobalChange::Create { name, policy, lineage, floors } => {
                if !policy.is_global() || self.deletion(name, *lineage).is_some() {
                    return Err(Refused::NoSuchBucket { name: name.clone() });
                }
                let bucket = BucketId(self.next_bucket);
                self.create_bucket(index, name, policy)?;
                self.globals.lineages.insert(bucket, *lineage);
                if lineage.rounds > 0 {
                    self.set_floors(bucket, Floors { epoch: self.epoch, seen_epoch: 0, ..*floors });
                }
            }
            GlobalChange::Follow { bucket, lineage, sealed } => self.follow(*bucket, *lineage, *sealed)?,
            GlobalChange::Delete(bucket) => {
                if let Some(entry) = self.buckets.get(bucket).filter(|entry| entry.policy.is_global()) {
                    self.delete_bucket(index, &entry.name.clone())?;
                }
            }
            GlobalChange::Seat(seat) if !self.lacks_seat(*seat) => {}
            GlobalChange::Seat(seat) => {
                if self.globals.seat.replace(*seat).is_some_and(|known| known.id != seat.id) {
                    self.globals.deleted.clear();
                }
                self.epoch += 1;
            }
        }
        Ok(Applied::Changed { epoch: self.epoch })
    }

    fn follow(&mut self, bucket: BucketId, next: Lineage, sealed: Floor) -> Result<(), Refused> {
        match self.lineage(bucket).map(|own| (own.to(next), own)) {
            Some((Kinship::Same, _)) => return Ok(()),
            // Ids only fall, so all twins end with the same.
            Some((Kinship::Twin, own)) if next.id < own.id => self.epoch += 1,
            Some((Kinship::Behind, _)) if !self.is_moving() => {
                let floors = self.floors(bucket).first().copied().unwrap_or_default();
                let epoch = self.epoch + 1;
                self.set_floors(
                    bucket,
                    if next.is_fence { floors.fenced(epoch) } else { floors.advanced(epoch, sealed) },
                );
                self.end_round();
            }
            _ => return Err(Refused::Moved { epoch: self.epoch }),
        }
        self.globals.lineages.insert(bucket, next);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::{ClusterId, Timestamp, Versions};

    use super::super::tests::{entry, node};
    use super::super::{Command, NodeEntry, PURGE_LEVEL, Round};
    use super::*;

    const BUCKET: BucketId = BucketId(2);
    const SEALED: Floor = Floor { stamp: Timestamp(70), expired_ms: 7 };

    fn name() -> BucketName {
        "logins".parse().expect("a name")
    }

    fn founded(cluster: u8) -> Layout {
        let versions = Versions { oldest: 2, newest: PURGE_LEVEL };
        Layout::found(ClusterId([cluster; 16]), 2, (node(1), NodeEntry { versions, ..entry(1, "a") }))
    }

    fn with_bucket(cluster: u8) -> (Layout, Lineage) {
        let mut layout = founded(cluster);
        let policy = BucketPolicy::durable().global();
        layout.apply(2, &Command::CreateBucket { name: name(), policy }).expect("created");
        let lineage = layout.lineage(BUCKET).expect("it is global");
        (layout, lineage)
    }

    fn follow(layout: &mut Layout, lineage: Lineage) -> bool {
        layout
            .apply(9, &Command::Global(GlobalChange::Follow { bucket: BUCKET, lineage, sealed: SEALED }))
            .is_ok()
    }

    fn create(layout: &mut Layout, lineage: Lineage, floors: Floors) -> bool {
        let policy = BucketPolicy::durable().global();
        layout
            .apply(9, &Command::Global(GlobalChange::Create { name: name(), policy, lineage, floors }))
            .is_ok()
    }

    #[test]
    fn bucket_follows_only_the_next_round_of_its_lineage() {
        let (mut layout, first) = with_bucket(1);
        let (second, other) = (first.next(5), first.next(6));
        assert!(!follow(&mut layout, second.next(7)));
        assert!(follow(&mut layout, second) && follow(&mut layout, second));
        assert!(
            !follow(&mut layout, other) && !follow(&mut layout, other.next(8)) && !follow(&mut layout, first)
        );
        assert_eq!((layout.epoch(), layout.changed_at()), (3, 2));
        assert_eq!(layout.floors(BUCKET), [Floors::default().advanced(3, SEALED); 4]);
        let round = Round { epoch: 3, is_adopted: true, floors: vec![(BUCKET, SEALED, vec![0])] };
        assert!(layout.apply(9, &Command::Purge(round)).is_err(), "one cluster alone has no say");
    }

    #[test]
    fn twins_end_with_one_lineage() {
        let ((mut one, first), (mut other, second)) = (with_bucket(1), with_bucket(2));
        assert_eq!(first.to(second), Kinship::Twin);
        assert_ne!(follow(&mut one, second), follow(&mut other, first));
        assert_eq!(one.lineage(BUCKET), other.lineage(BUCKET));
        assert_ne!(one.tag(BUCKET), other.tag(BUCKET));
    }

    #[test]
    fn new_copy_begins_with_the_floors_of_the_others() {
        let (mut layout, lineage) = (founded(2), with_bucket(1).1.next(5));
        let floors = Floors::default().advanced(90, SEALED).advanced(91, SEALED);
        assert!(create(&mut layout, lineage, floors));
        assert_eq!(layout.floors(BUCKET), [Floors { epoch: 2, seen_epoch: 0, ..floors }; 4]);
        assert_eq!(layout.lineage(BUCKET), Some(lineage));
    }

    #[test]
    fn deletion_counts_for_one_lineage_and_one_membership() {
        let (mut layout, first) = with_bucket(1);
        let sit = |layout: &mut Layout, id, last_member| {
            assert!(layout.lacks_seat(Seat { id, last_member }));
            layout.apply(9, &Command::Global(GlobalChange::Seat(Seat { id, last_member }))).expect("a seat");
        };
        sit(&mut layout, 1, 3);
        layout.apply(9, &Command::DeleteBucket { name: name() }).expect("deleted");
        sit(&mut layout, 1, 4);
        let lineages = [first, first.next(5), first.next(5).next(6), with_bucket(2).1];
        assert_eq!(
            lineages.map(|lineage| layout.deleted_global(1, &name(), lineage)),
            [Some(3), Some(3), None, None]
        );
        assert!(!create(&mut layout, first, Floors::default()));
        assert_eq!(layout.deleted_global(2, &name(), first), None);
        sit(&mut layout, 2, 1);
        assert!(create(&mut layout, first, Floors::default()));
    }

    #[test]
    fn bucket_is_no_twin_of_the_one_that_it_replaces() {
        let (mut layout, first) = with_bucket(1);
        layout.apply(9, &Command::DeleteBucket { name: name() }).expect("deleted");
        layout
            .apply(9, &Command::CreateBucket { name: name(), policy: BucketPolicy::durable().global() })
            .expect("created");
        assert_eq!(layout.lineage(BucketId(3)).map(|again| again.to(first)), Some(Kinship::Apart));
    }

    #[test]
    fn restored_cluster_gives_the_same_number_another_tag() {
        let (mut restored, first) = (founded(1), with_bucket(1).1);
        restored.nodes.values_mut().for_each(|node| node.boot ^= 0x1234);
        assert!(create(&mut restored, first, Floors::default()));
        assert_ne!(restored.tag(BUCKET), with_bucket(1).0.tag(BUCKET));
    }
}
