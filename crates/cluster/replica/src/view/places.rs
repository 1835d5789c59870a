//! The places of all partitions of a bucket, without repetitions.
//!
//! The partitions of a shard have equal places, and so do most quorum buckets with the same number of copies. A node has several
//! views at a time, so a full list for each bucket would cost more than the bucket itself.

use std::ops::Range;
use std::sync::Arc;

use super::Place;

/// The place of each partition of one bucket, by the index of the partition.
pub struct Places {
    /// One place for each run of `1 << run_bits` partitions.
    runs: Arc<[Place]>,
    run_bits: u32,
}

impl Places {
    /// Stores one place for each partition. Shares the memory of an `earlier` bucket with equal places.
    pub(super) fn new<'p>(mut runs: Vec<Place>, mut earlier: impl Iterator<Item = &'p Self>) -> Self {
        let mut run_bits = 0;
        while runs.len() > 1 && runs.chunks(2).all(|pair| matches!(pair, [one, other] if one == other)) {
            runs = runs.into_iter().step_by(2).collect();
            run_bits += 1;
        }
        let equal = earlier.find(|earlier| *earlier.runs == *runs);
        Self { runs: equal.map_or_else(|| runs.into(), |equal| Arc::clone(&equal.runs)), run_bits }
    }

    /// The place of a partition.
    #[inline]
    pub fn get(&self, index: usize) -> Option<&Place> {
        self.runs.get(index >> self.run_bits)
    }

    /// The place of the first partition.
    pub fn first(&self) -> Option<&Place> {
        self.runs.first()
    }

    /// The places of all partitions, in order.
    pub fn iter(&self) -> Iter<'_> {
        Iter { places: self, indices: 0..self.runs.len() << self.run_bits }
    }
}

/// The iterator of [`Places::iter`].
#[derive(Clone)]
pub struct Iter<'p> {
    places: &'p Places,
    indices: Range<usize>,
}

impl<'p> Iterator for Iter<'p> {
    type Item = &'p Place;

    fn next(&mut self) -> Option<&'p Place> {
        self.places.get(self.indices.next()?)
    }
}

impl<'p> IntoIterator for &'p Places {
    type Item = &'p Place;
    type IntoIter = Iter<'p>;

    fn into_iter(self) -> Iter<'p> {
        self.iter()
    }
}
