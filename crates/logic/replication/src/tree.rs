//! The hash tree: sums over ranges of positions, and the search for the ranges in which two replicas differ.
//!
//! The sum of a range is the sum of those of its records. So a write changes it in constant time, and any range is a node of the tree.
//! A second sum weighs each hash with its position. If two copies of a range differ at one position only, the quotient of the two
//! differences is that position, so neither replica reads the other records.
//!
//! Invariant: equal sets of cells have equal sums, in any order of arrival.
//! Source: Eppstein and Goodrich, "Straggler identification in round-trip data streams" (2011).

use std::ops::{Add, RangeInclusive, Sub};

use slipring_model::{Position, Slot};

/// The number of parts of a range that is divided.
const PARTS: u16 = 4;
/// A difference that still changes after this many looks is compared in any case.
const LOOKS_MAX: u8 = 3;

/// The sum of some records, or the difference of two such sums. All numbers wrap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum {
    /// The number of records.
    pub count: u64,
    /// The sum of their hashes.
    pub hash: u64,
    /// The sum of the products of each hash and its position.
    pub weighted: u64,
}

/// A range that may differ between two replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// Whole slots.
    pub range: RangeInclusive<Position>,
    looks: u8,
    /// The difference at the last look.
    last: Option<Sum>,
    /// The position that was repaired, and the difference before that.
    repaired: Option<(Position, Sum)>,
}

/// The next step for a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// None: each replica has all cells that the other one had there.
    Done,
    /// Compare the sums of these parts.
    Parts(Vec<Probe>),
    /// Compare the sums again after a moment, because a write may be on its way.
    Again(Probe),
    /// Exchange the cells at this position, and then compare the sums again.
    Repair(Position, Probe),
    /// Compare the records.
    Read(RangeInclusive<Position>),
}

impl Sum {
    /// The sum of one record, from the digest of its cell.
    #[must_use]
    #[inline]
    pub fn of(position: Position, digest: u64) -> Self {
        let mixed = (digest ^ position.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let hash = mixed ^ mixed >> 32;
        Self { count: 1, hash, weighted: hash.wrapping_mul(position.0) }
    }

    /// The position within a range that would explain this difference alone.
    fn position(self, range: &RangeInclusive<Position>) -> Option<Position> {
        // The product has lost as many of the position's first bits as the hash has zeros at its end. The range has them.
        let lost = self.hash.trailing_zeros();
        if lost > (range.start().0 ^ range.end().0).leading_zeros().min(63) {
            return None;
        }
        let known = u64::MAX >> lost;
        let quotient = (self.weighted >> lost).wrapping_mul(inverse(self.hash >> lost));
        let position = Position(range.start().0 & !known | quotient & known);
        (range.contains(&position) && self.hash.wrapping_mul(position.0) == self.weighted).then_some(position)
    }

    #[inline]
    fn with(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            count: operation(self.count, other.count),
            hash: operation(self.hash, other.hash),
            weighted: operation(self.weighted, other.weighted),
        }
    }
}

impl Add for Sum {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        self.with(other, u64::wrapping_add)
    }
}

impl Sub for Sum {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        self.with(other, u64::wrapping_sub)
    }
}

impl std::iter::Sum for Sum {
    fn sum<I: Iterator<Item = Self>>(sums: I) -> Self {
        sums.fold(Self::default(), Add::add)
    }
}

impl Probe {
    /// The first look at some whole slots.
    #[must_use]
    pub fn new(range: RangeInclusive<Position>) -> Self {
        Self { range, looks: 0, last: None, repaired: None }
    }

    /// Decides by the sums that both replicas have for the range. One with at most `leaf_records` is cheaper to read than to search.
    #[must_use]
    pub fn next(self, (ours, theirs): (Sum, Sum), leaf_records: u64) -> Next {
        let (difference, is_small) = (ours - theirs, ours.count.max(theirs.count) <= leaf_records);
        let (first, last) = (self.range.start().slot().0, self.range.end().slot().0);
        if ours == theirs {
            return Next::Done;
        } else if first < last && !is_small {
            let width = (last - first + 1).div_ceil(PARTS);
            let part = |from: u16| Self::new(Slot(from).start()..=Slot(last.min(from + width - 1)).end());
            return Next::Parts((first..=last).step_by(width.into()).map(part).collect());
        } else if self.last != Some(difference) && self.looks < LOOKS_MAX {
            return Next::Again(Self { looks: self.looks + 1, last: Some(difference), ..self });
        }
        match (difference.position(&self.range).filter(|_| !is_small), self.repaired) {
            (Some(position), None) => Next::Repair(
                position,
                Self { repaired: Some((position, difference)), ..Self::new(self.range) },
            ),
            // Clients write that key faster than the replicas compare it.
            (Some(position), Some((repaired, before))) if position == repaired && difference != before => {
                Next::Done
            }
            _ => Next::Read(self.range),
        }
    }
}

/// The inverse of an odd number modulo 2^64. Each step of Newton's method doubles the three bits that are right at first.
fn inverse(odd: u64) -> u64 {
    (0..5).fold(odd, |inverse, _| inverse.wrapping_mul(2_u64.wrapping_sub(odd.wrapping_mul(inverse))))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    type Records = BTreeMap<Position, u64>;

    fn sum(records: &Records, range: &RangeInclusive<Position>) -> Sum {
        records.range(range.clone()).map(|(position, digest)| Sum::of(*position, *digest)).sum()
    }

    fn scattered(number: u64) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes())
    }

    /// `count` records in the first sixteen slots.
    fn filled(count: u64) -> Records {
        (0..count).map(|number| (Position(scattered(number) >> 10), number)).collect()
    }

    /// Searches and repairs. The larger digest wins. `write` comes before each look. Returns the number of records that were read.
    fn exchange(both: &mut [Records; 2], mut write: impl FnMut(&mut [Records; 2])) -> usize {
        let (mut probes, mut read) = (vec![Probe::new(Position(0)..=Slot(15).end())], 0);
        while let Some(probe) = probes.pop() {
            write(both);
            let [ours, theirs] = both.each_ref().map(|records| sum(records, &probe.range));
            let mut compared = None;
            match probe.next((ours, theirs), 64) {
                Next::Done => {}
                Next::Parts(parts) => probes.extend(parts),
                Next::Again(probe) => probes.push(probe),
                Next::Repair(position, probe) => {
                    compared = Some(position..=position);
                    probes.push(probe);
                }
                Next::Read(range) => compared = Some(range),
            }
            let found =
                compared.iter().flat_map(|range| both.iter().flat_map(|one| one.range(range.clone())));
            for (position, digest) in found.map(|(position, digest)| (*position, *digest)).collect::<Vec<_>>()
            {
                read += 1;
                both.iter_mut()
                    .map(|one| one.entry(position).or_default())
                    .for_each(|own| *own = digest.max(*own));
            }
        }
        read
    }

    proptest! {
        #[test]
        fn difference_of_one_record_names_its_position(at: u64, digests: [u64; 2], has_both: bool) {
            let (position, [one, other]) = (Position(at), digests.map(|digest| Sum::of(Position(at), digest)));
            let difference = if has_both { one - other } else { one };
            prop_assume!(difference.hash.trailing_zeros() <= 14);
            prop_assert_eq!(difference.position(&(position.slot().start()..=position.slot().end())), Some(position));
        }

        #[test]
        fn search_finds_every_difference(
            count in 0..3_000_u64,
            changes in proptest::collection::vec((0..3_000_u64, any::<bool>(), any::<u64>()), 0..40),
        ) {
            let mut both = [filled(count), filled(count)];
            for (number, is_ours, digest) in changes {
                let [ours, theirs] = &mut both;
                (if is_ours { ours } else { theirs }).insert(Position(scattered(number) >> 10), digest);
            }
            exchange(&mut both, |_| {});
            let [ours, theirs] = both;
            prop_assert!(ours == theirs);
        }
    }

    #[test]
    fn one_difference_costs_the_same_among_any_number() {
        for count in [2_000, 200_000] {
            let mut both = [filled(count), filled(count)];
            let [ours, _] = &mut both;
            ours.insert(Position(scattered(7) >> 10), u64::MAX);
            assert_eq!(exchange(&mut both, |_| {}), 2);
        }
    }

    #[test]
    fn writes_on_their_way_cause_no_read() {
        let (mut both, mut number) = ([filled(5_000), filled(5_000)], 0);
        let position = |number: u64| Slot((number % 16) as u16).start();
        let write = |[ours, theirs]: &mut [Records; 2]| {
            theirs.extend((number > 0).then(|| (position(number), number)));
            number += 1;
            ours.insert(position(number), number);
        };
        assert_eq!(exchange(&mut both, write), 0);
    }

    #[test]
    fn hot_key_costs_only_its_own_record() {
        let (mut both, mut digest) = ([filled(5_000), filled(5_000)], 0);
        let write = |[ours, _]: &mut [Records; 2]| {
            digest += 1;
            ours.insert(Position(9), scattered(digest));
        };
        assert_eq!(exchange(&mut both, write), 1);
    }
}
