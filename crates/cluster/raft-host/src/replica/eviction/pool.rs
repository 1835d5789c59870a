//! The candidates for eviction: all evictable keys in an *arc* of the shard's positions, in the order of their ranks.
//!
//! Samples extend the arc at its front, and a full pool shortens it at its tail. Positions are hashes, so the pool is a random sample of
//! the shard. The arc of a small shard covers all of it, and then the order is exact.
//!
//! Invariant: each evictable key in the arc is in the pool, except those that the caller has taken out.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::Position;
use slipring_replica::EvictableKey;

/// The rank of a key that must be read before it has a true one. It precedes all others.
pub(super) const UNJUDGED: u64 = 0;

pub(super) struct Pool {
    start: u64,
    /// The number of the shard's positions, which is a power of two.
    circle: u128,
    /// The arc begins this far after `start`, and has this many positions.
    tail: u128,
    length: u128,
    keys: BTreeMap<Position, (u64, Candidate)>,
    order: BTreeSet<(u64, Position)>,
    keys_max: usize,
}

pub(super) enum Candidate {
    /// The name of a key that has changed, or that a sample could not judge.
    Doubted(Bytes),
    Known(EvictableKey),
}

impl Candidate {
    pub(super) fn name(&self) -> &Bytes {
        match self {
            Self::Doubted(name) | Self::Known(EvictableKey { name, .. }) => name,
        }
    }
}

impl Pool {
    pub(super) fn new(shard: &RangeInclusive<Position>, keys_max: usize) -> Self {
        Self {
            start: shard.start().0,
            circle: u128::from(shard.end().0 - shard.start().0) + 1,
            tail: 0,
            length: 0,
            keys: BTreeMap::new(),
            order: BTreeSet::new(),
            keys_max,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether the pool contains all evictable keys of the shard.
    pub(super) fn is_whole(&self) -> bool {
        self.length == self.circle
    }

    pub(super) fn covers(&self, position: Position) -> bool {
        self.behind_tail(position) < self.length
    }

    /// The positions from the front of the arc to its tail or the end of the shard. The pool must not be whole.
    pub(super) fn ahead(&self) -> RangeInclusive<Position> {
        let front = (self.tail + self.length) % self.circle;
        let end = if front < self.tail { self.tail } else { self.circle };
        self.at(front)..=self.at(end - 1)
    }

    /// Extends the arc over [`Pool::ahead`], up to `next` if that is given. The caller adds the keys there, and then trims the pool.
    pub(super) fn extend(&mut self, next: Option<Position>) {
        let (first, last) = self.ahead().into_inner();
        self.length += next.map_or(u128::from(last.0) + 1, |next| next.0.into()) - u128::from(first.0);
    }

    /// Adds or replaces a key.
    pub(super) fn put(&mut self, position: Position, rank: u64, candidate: Candidate) {
        self.remove(position);
        self.keys.insert(position, (rank, candidate));
        self.order.insert((rank, position));
    }

    pub(super) fn remove(&mut self, position: Position) {
        if let Some((rank, _)) = self.keys.remove(&position) {
            self.order.remove(&(rank, position));
        }
    }

    /// Shortens the arc until the pool holds at most `keys_max` keys.
    pub(super) fn trim(&mut self) {
        while self.keys.len() > self.keys_max {
            let oldest = self.keys.range(self.at(self.tail)..).chain(&self.keys).next();
            let Some(position) = oldest.map(|(position, _)| *position) else { return };
            let passed = self.behind_tail(position) + 1;
            self.tail = (self.tail + passed) % self.circle;
            self.length -= passed;
            self.remove(position);
        }
    }

    /// The keys with their positions and ranks, the lowest rank first.
    pub(super) fn in_order(&self) -> impl Iterator<Item = (Position, u64, &Candidate)> {
        self.order.iter().filter_map(|(rank, position)| Some((*position, *rank, &self.keys.get(position)?.1)))
    }

    /// The `Known` candidates with their ranks, the lowest rank first.
    pub(super) fn known(&self) -> impl Iterator<Item = (u64, &EvictableKey)> {
        self.in_order().filter_map(|(_, rank, candidate)| match candidate {
            Candidate::Known(key) => Some((rank, key)),
            Candidate::Doubted(_) => None,
        })
    }

    /// Gives each known key its present rank.
    pub(super) fn rank_again(&mut self, rank_of: impl Fn(Position, &EvictableKey) -> u64) {
        for (position, (rank, candidate)) in &mut self.keys {
            let Candidate::Known(key) = candidate else { continue };
            let before = std::mem::replace(rank, rank_of(*position, key));
            if before != *rank {
                self.order.remove(&(before, *position));
                self.order.insert((*rank, *position));
            }
        }
    }

    fn at(&self, offset: u128) -> Position {
        Position(self.start + offset as u64)
    }

    fn behind_tail(&self, position: Position) -> u128 {
        (u128::from(position.0.wrapping_sub(self.start)) + self.circle - self.tail) % self.circle
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_has_exactly_the_keys_of_its_arc() {
        let mut rng = fastrand::Rng::with_seed(1);
        for (shard, count) in [((0, 1), 20), ((0, 1), 90), ((3, 4), 90), ((63, 64), 31)] {
            let range = Position::of_shard(shard.0, shard.1);
            let mut all: BTreeSet<_> =
                (2..count).map(|_| Position(rng.u64(range.start().0..range.end().0))).collect();
            all.extend([*range.start(), *range.end()]);
            let mut pool = Pool::new(&range, 30);
            for _ in 0..100 {
                if pool.is_whole() {
                    break;
                }
                let mut ahead = all.range(pool.ahead()).copied();
                let sample: Vec<_> = ahead.by_ref().take(7).collect();
                pool.extend(ahead.next());
                for position in sample {
                    pool.put(position, UNJUDGED, Candidate::Doubted(Bytes::new()));
                }
                pool.trim();
                assert!(all.iter().filter(|position| pool.covers(**position)).eq(pool.keys.keys()));
            }
            assert_eq!((pool.is_whole(), pool.len()), (count <= 30, count.min(30)));
        }
    }
}
