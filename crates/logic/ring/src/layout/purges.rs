//! The floors of all partitions, and the command that moves them on. `repair/purge.rs` has the steps before it.
//!
//! Invariant: a round applies only if nothing but rounds of other buckets has happened since the replicas confirmed it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slipring_model::{Actor, BucketId, Floor, Floors, NodeId, PartitionId};

use super::{Applied, Holders, Layout, Refused};

/// The first protocol version with the purge.
pub const LEVEL: u8 = 12;
/// The number of starts of each node that the layout remembers. The floors of a partition need one from two rounds ago.
const STARTS_KEPT: usize = 3;

/// One round of the purge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// The layout under which the replicas have confirmed it.
    pub epoch: u64,
    /// Whether every member works with that layout.
    pub is_adopted: bool,
    /// Partitions of buckets, with the floor that they seal next.
    pub floors: Vec<(BucketId, Floor, Vec<u16>)>,
}

/// Floors, each with the first and the last slots of the runs that have them. A split leaves them as they are.
type Runs = Vec<(Floors, Vec<(u16, u16)>)>;

/// The state of the purge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Purges {
    /// The epoch of the last round, and that of the last other change before it.
    last: (u64, u64),
    /// Every member has worked with this epoch.
    adopted: u64,
    pub(super) floors: BTreeMap<BucketId, Runs>,
    /// The incarnations of each member, each with the first round that knew it.
    starts: BTreeMap<NodeId, Vec<(u64, u64)>>,
}

impl Purges {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Layout {
    /// The epoch of the last change other than a round of the purge. Rounds change nothing for clients and operators.
    #[must_use]
    pub fn changed_at(&self) -> u64 {
        let (round, before) = self.purges.last;
        if round == self.epoch { before } else { self.epoch }
    }

    /// Checks that nothing but rounds of the purge has happened since an epoch.
    pub(super) fn check_epoch(&self, expected: Option<u64>) -> Result<(), Refused> {
        match expected.is_none_or(|expected| (self.changed_at()..=self.epoch).contains(&expected)) {
            true => Ok(()),
            false => Err(Refused::Moved { epoch: self.epoch }),
        }
    }

    /// The floors of each partition of a bucket.
    #[must_use]
    pub fn floors(&self, bucket: BucketId) -> Vec<Floors> {
        let mut all = vec![Floors::default(); self.partition_count().into()];
        for (floors, runs) in self.purges.floors.get(&bucket).into_iter().flatten() {
            for run in runs {
                let [first, last] =
                    [run.0, run.1].map(|slot| slipring_model::Slot(slot).start().partition(self.bits));
                all.get_mut(first.index()..=last.index()).unwrap_or_default().fill(*floors);
            }
        }
        all
    }

    /// Whether every member knows these holders. A former one that does not would still serve its copy.
    #[must_use]
    pub fn is_known_to_all(&self, holders: &Holders) -> bool {
        holders.since <= self.purges.adopted
    }

    /// The actors of a partition's replicas at the round `epoch`. `None` if the partition has moved since, or the round is forgotten.
    #[must_use]
    pub fn actors_at(&self, holders: &Holders, epoch: u64) -> Option<Vec<Actor>> {
        let actor = |replica: &super::Replica| {
            let (_, incarnation) =
                self.purges.starts.get(&replica.node)?.iter().rfind(|(round, _)| *round <= epoch)?;
            Some(Actor { assignment: replica.assignment, incarnation: *incarnation })
        };
        (holders.since < epoch).then(|| holders.replicas.iter().map(actor).collect())?
    }

    /// Whether a replica has started since the last round of a partition.
    #[must_use]
    pub fn has_start_since(&self, holders: &Holders, floors: &Floors) -> bool {
        let is_known = |node: &NodeId| {
            let last =
                self.purges.starts.get(node).and_then(|starts| starts.last()).zip(self.nodes.get(node));
            last.is_some_and(|((round, known), entry)| *known == entry.incarnation && *round <= floors.epoch)
        };
        floors.epoch > 0 && !holders.replicas.iter().all(|replica| is_known(&replica.node))
    }

    pub(super) fn purge(&mut self, round: &Round) -> Result<Applied, Refused> {
        self.check_epoch(Some(round.epoch))?;
        let has_later = |bucket| self.floors(bucket).iter().any(|floors| floors.epoch > round.epoch);
        if self.is_moving() || round.floors.iter().any(|(bucket, ..)| has_later(*bucket)) {
            return Err(Refused::Moved { epoch: self.epoch });
        }
        let (epoch, mut changed) = (self.epoch + 1, BTreeMap::new());
        for (bucket, floor, partitions) in &round.floors {
            if !self
                .buckets
                .get(bucket)
                .is_some_and(|entry| entry.policy.keeps_tombstones() && !entry.policy.is_global())
            {
                return Err(Refused::Impossible("the bucket has no purge of its own".to_owned()));
            }
            let all = changed.entry(*bucket).or_insert_with(|| self.floors(*bucket));
            for partition in partitions {
                if let Some(floors) =
                    all.get_mut(usize::from(*partition)).filter(|floors| floors.epoch < epoch)
                {
                    let holders = self.holders(*bucket, PartitionId(*partition));
                    *floors = match holders.is_some_and(|holders| self.has_start_since(holders, floors)) {
                        true => floors.fenced(epoch),
                        false => floors.advanced(epoch, *floor),
                    };
                }
            }
        }
        self.purges.floors.extend(changed.into_iter().map(|(bucket, all)| (bucket, runs(&all, self.bits))));
        if round.is_adopted {
            self.purges.adopted = self.purges.adopted.max(round.epoch);
        }
        self.end_round();
        Ok(Applied::Done)
    }

    /// Gives all partitions of a bucket the same floors.
    pub(super) fn set_floors(&mut self, bucket: BucketId, floors: Floors) {
        self.purges.floors.insert(bucket, runs(&vec![floors; self.partition_count().into()], self.bits));
    }

    /// Begins the epoch of a round.
    pub(super) fn end_round(&mut self) {
        let epoch = self.epoch + 1;
        self.purges.starts.retain(|node, _| self.nodes.contains_key(node));
        for (node, entry) in &self.nodes {
            let starts = self.purges.starts.entry(*node).or_default();
            if starts.last().is_none_or(|(_, incarnation)| *incarnation != entry.incarnation) {
                starts.push((epoch, entry.incarnation));
                starts.drain(..starts.len().saturating_sub(STARTS_KEPT));
            }
        }
        (self.purges.last, self.epoch) = ((epoch, self.changed_at()), epoch);
    }
}

fn runs(all: &[Floors], bits: u8) -> Runs {
    let mut runs: BTreeMap<Floors, Vec<(u16, u16)>> = BTreeMap::new();
    for (partition, floors) in (0..).map(PartitionId).zip(all).filter(|(_, floors)| floors.epoch > 0) {
        let [first, last] = [partition.start(bits), partition.end(bits)].map(|at| at.slot().0);
        let runs = runs.entry(*floors).or_default();
        match runs.last_mut() {
            Some(run) if run.1 + 1 == first => run.1 = last,
            _ => runs.push((first, last)),
        }
    }
    runs.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use slipring_model::{ClusterId, Timestamp, Versions};

    use super::super::tests::{entry, node};
    use super::super::{Command, NodeEntry};
    use super::*;

    const DEFAULT: BucketId = BucketId(0);
    const VERSIONS: Versions = Versions { oldest: 2, newest: LEVEL };

    fn founded() -> Layout {
        Layout::found(ClusterId([1; 16]), 2, (node(1), NodeEntry { versions: VERSIONS, ..entry(1, "a") }))
    }

    fn round(epoch: u64, bucket: BucketId, partitions: &[u16]) -> Command {
        let floor = Floor { stamp: Timestamp(100 * epoch), expired_ms: 0 };
        Command::Purge(Round { epoch, is_adopted: true, floors: vec![(bucket, floor, partitions.to_vec())] })
    }

    fn run(layout: &mut Layout, partitions: &[u16]) {
        layout.apply(9, &round(layout.epoch(), DEFAULT, partitions)).expect("a round");
    }

    #[test]
    fn floors_move_for_the_named_partitions_and_survive_a_split() {
        let mut layout = founded();
        run(&mut layout, &[0, 1, 3, 3, 99]);
        run(&mut layout, &[1]);
        layout
            .apply(9, &Command::Split { bits: 3, expected_epoch: Some(1) })
            .expect("only rounds came between");
        let stored: Layout =
            serde_json::from_str(&serde_json::to_string(&layout).expect("JSON")).expect("a layout");
        let epochs: Vec<_> =
            stored.floors(DEFAULT).iter().map(|floors| (floors.epoch, floors.seen_epoch)).collect();
        assert_eq!(epochs, [(2, 0), (2, 0), (3, 2), (3, 2), (0, 0), (0, 0), (2, 0), (2, 0)]);
        assert_eq!(
            (layout.changed_at(), layout.for_clients().floors(DEFAULT)),
            (4, vec![Floors::default(); 8])
        );
    }

    #[test]
    fn round_is_refused_under_another_layout_and_for_a_cache() {
        let mut layout = founded();
        run(&mut layout, &[0]);
        assert_eq!(layout.apply(9, &round(1, DEFAULT, &[0])), Err(Refused::Moved { epoch: 2 }));
        assert!(matches!(layout.apply(9, &round(2, BucketId(1), &[0])), Err(Refused::Impossible(_))));
    }

    #[test]
    fn actors_are_those_of_the_round_and_not_the_latest() {
        let mut layout = founded();
        let (node, entry) =
            layout.nodes.first_key_value().map(|(node, entry)| (*node, entry.clone())).expect("one");
        for incarnation in 10..14 {
            let (storage, addresses) = (entry.storage, entry.addresses.clone());
            let start = Command::UpdateNode {
                node,
                storage,
                incarnation,
                boot: 1,
                addresses,
                versions: VERSIONS,
                signature: None,
            };
            layout.apply(9, &start).expect("a start");
            run(&mut layout, &[0]);
        }
        let sealed = |layout: &Layout| {
            layout.floors(DEFAULT).first().map(|floors| (floors.epoch, floors.sealed.stamp.0))
        };
        assert_eq!(sealed(&layout), Some((9, 200)), "a round after a start only raises the fence");
        run(&mut layout, &[0]);
        assert_eq!(sealed(&layout), Some((10, 900)));
        let holders = layout.holders(DEFAULT, PartitionId(0)).expect("holders");
        let at = |epoch| Some(layout.actors_at(holders, epoch)?.first()?.incarnation);
        assert_eq!([3, 5, 7, 8, 9].map(at), [None, Some(11), Some(12), Some(12), Some(13)]);
    }
}
