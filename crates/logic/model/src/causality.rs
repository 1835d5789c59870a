//! Dots and version vectors: the set of writes that a value has seen.
//!
//! A dot identifies one write. A version vector holds, per actor, the highest counter seen among the writes
//! to one key. One entry can also stand for all writes of an actor and of its earlier incarnations, so that restarts add no entries.
//!
//! Invariant: an actor never issues the same counter twice, so a dot identifies one write permanently.
//! Source: Preguiça et al., "Dotted Version Vectors" (2010).

use smallvec::SmallVec;

/// The random bits in the incarnation of an actor in a global bucket.
const BOOT_BITS: u32 = 21;
/// The assignment of a stand-in is its number in the layout group with this bit.
const STAND_IN_BIT: u32 = 62;
/// The assignment of a start that the cluster has not agreed to has this bit, and random bits below it.
const LONE_BIT: u32 = 61;

/// The issuer of dots: one replica assignment, during one incarnation of its node.
///
/// Neither number is ever reused. The assignment is the layout index that created it; the incarnation
/// increases at each start of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Actor {
    /// The id of the replica assignment.
    pub assignment: u64,
    /// The node's incarnation when the dot was issued.
    pub incarnation: u64,
}

impl Actor {
    /// The actor of all writes in strong buckets. Its counter is the revision of the shard. No replica has these numbers.
    pub const OF_SHARDS: Self = Self { assignment: 0, incarnation: 0 };

    /// The actor of a node that writes in place of absent replicas. `raft_id` is its number in the layout group.
    #[must_use]
    pub const fn of_stand_in(raft_id: u64, incarnation: u64) -> Self {
        Self { assignment: 1 << STAND_IN_BIT | raft_id, incarnation }
    }

    /// The actor of a start that the cluster has not agreed to. A copy of the data directory may have used the same incarnation,
    /// so the start's random `boot` replaces the assignment.
    #[must_use]
    pub const fn of_lone_start(boot: u64, incarnation: u64) -> Self {
        Self { assignment: 1 << LONE_BIT | boot >> (u64::BITS - LONE_BIT), incarnation }
    }

    /// Whether this actor of a local bucket is a stand-in.
    #[must_use]
    pub const fn is_stand_in(self) -> bool {
        self.assignment >> STAND_IN_BIT == 1
    }

    /// The same actor in a global bucket. All clusters number their assignments alike, so `tag` names the cluster and the bucket.
    ///
    /// A cluster that is restored from an old copy repeats its incarnations, so each also has some bits of the start's random `boot`.
    #[must_use]
    #[inline]
    pub const fn in_global(self, tag: u64, boot: u64) -> Self {
        let incarnation = self.incarnation << BOOT_BITS | boot >> (u64::BITS - BOOT_BITS);
        Self { assignment: self.assignment.wrapping_add(tag), incarnation }
    }
}

/// One write: its actor and the actor's counter, which starts at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// The actor that issued the dot.
    pub actor: Actor,
    /// The actor's counter at that write.
    pub counter: u64,
}

impl Dot {
    /// The entry for all writes of an actor, and of the earlier incarnations of its assignment.
    #[must_use]
    pub const fn all_until(actor: Actor) -> Self {
        Self { actor, counter: u64::MAX }
    }

    /// Whether this is such an entry.
    #[must_use]
    #[inline]
    pub const fn is_all(self) -> bool {
        self.counter == u64::MAX
    }

    /// Whether this entry stands for all writes of an earlier incarnation.
    #[inline]
    fn outlives(self, actor: Actor) -> bool {
        self.is_all()
            && self.actor.assignment == actor.assignment
            && self.actor.incarnation > actor.incarnation
    }
}

/// Per actor, the highest counter seen. Ordered by actor; at most one entry each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionVector(SmallVec<Dot, 2>);

impl VersionVector {
    /// The vector that has seen one write, and the earlier ones of its actor.
    #[must_use]
    #[inline]
    pub fn of(dot: Dot) -> Self {
        Self(SmallVec::inline([dot]))
    }

    /// Whether the write named by `dot` has been seen.
    #[must_use]
    #[inline]
    pub fn covers(&self, dot: Dot) -> bool {
        self.0
            .iter()
            .any(|seen| seen.actor == dot.actor && seen.counter >= dot.counter || seen.outlives(dot.actor))
    }

    /// Whether this vector has seen every write that `other` has seen.
    #[must_use]
    #[inline]
    pub fn descends(&self, other: &Self) -> bool {
        other.0.iter().all(|dot| self.covers(*dot))
    }

    /// Marks `dot`, and all of its actor's earlier ones, as seen.
    #[inline]
    pub fn add(&mut self, dot: Dot) {
        match self.0.last_mut() {
            _ if dot.is_all() => self.insert(dot),
            Some(last) if last.actor == dot.actor => last.counter = last.counter.max(dot.counter),
            Some(last) if last.actor > dot.actor => self.insert(dot),
            _ => self.0.push(dot),
        }
    }

    fn insert(&mut self, dot: Dot) {
        if self.0.iter().any(|seen| seen.outlives(dot.actor)) {
            return;
        }
        self.0.retain(|seen| !dot.outlives(seen.actor));
        match self.0.binary_search_by_key(&dot.actor, |seen| seen.actor) {
            Ok(at) => {
                if let Some(seen) = self.0.get_mut(at) {
                    seen.counter = seen.counter.max(dot.counter);
                }
            }
            Err(at) => self.0.insert(at, dot),
        }
    }

    /// Marks every write that `other` has seen as seen.
    pub fn join(&mut self, other: &Self) {
        other.0.iter().for_each(|dot| self.add(*dot));
    }

    /// The highest dot seen of each actor, in actor order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Dot> + '_ {
        self.0.iter().copied()
    }

    /// The number of actors seen.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no write has been seen.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<Dot> for VersionVector {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut vector = Self::default();
        dots.into_iter().for_each(|dot| vector.add(dot));
        vector
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dot(assignment: u64, counter: u64) -> Dot {
        Dot { actor: Actor { assignment, incarnation: 1 }, counter }
    }

    #[test]
    fn covers_earlier_dots_of_the_same_actor_only() {
        let seen: VersionVector = [dot(2, 5), dot(1, 3)].into_iter().collect();
        assert!(seen.covers(dot(2, 4)) && seen.covers(dot(1, 3)));
        assert!(!seen.covers(dot(1, 4)) && !seen.covers(dot(3, 1)));
    }

    #[test]
    fn a_join_descends_both_sides() {
        let left: VersionVector = [dot(1, 5)].into_iter().collect();
        let right: VersionVector = [dot(1, 3), dot(2, 1)].into_iter().collect();
        let mut both = left.clone();
        both.join(&right);
        assert!(both.descends(&left) && both.descends(&right) && !left.descends(&right));
    }

    #[test]
    fn the_latest_dot_of_each_actor_is_kept_in_order() {
        let seen: VersionVector = [dot(2, 5), dot(1, 3), dot(2, 4)].into_iter().collect();
        assert_eq!(seen.iter().collect::<Vec<_>>(), [dot(1, 3), dot(2, 5)]);
        assert_eq!((seen.len(), seen.is_empty()), (2, false));
        assert!(VersionVector::default().is_empty());
    }
}
