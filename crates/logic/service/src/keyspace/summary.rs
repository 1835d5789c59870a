//! The summary of a replica's copy of one key: digests to compare it with other copies, and an index for counts, ranks and ranges.
//!
//! Counts and ranks do not merge, so a replica computes them from its own copy. Equal headers do not prove that copies are equal,
//! because hints and exchanges carry single cells. The cells are divided into slices by their positions, and the digest of a slice
//! is the sum of those of its cells. So a change costs constant time, and a repair reads only the slices that differ.
//!
//! Invariant: a summary equals one that is built from the same records, apart from the order of a small collection.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, Position, VersionVector, record_name};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{ENTRY_BYTES, Index, Indexer, Member};
use crate::{Cell, Kind};

/// The cells of a key have 32 bits of positions. A slice has this many of those bits.
const SLICE_BITS: u32 = 20;
/// The number of the slice that has only the header.
pub const HEADER_SLICE: u16 = 1 << (32 - SLICE_BITS);

/// The living cells in a range of positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slice {
    /// The sum of their digests.
    pub digest: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// The summary of the cells that were noted.
pub struct Summary {
    kind: Kind,
    cleared: Box<VersionVector>,
    slices: BTreeMap<u16, Slice>,
    /// The number of cells with a value, in each slice that has any.
    occupied: BTreeMap<u16, usize>,
    /// All writes that the cells have seen, also cells that are purged by now.
    held: VersionVector,
    digest: u64,
    index: Option<Index>,
    /// The members that wait for [`Summary::flush`].
    pending: Vec<Member>,
}

impl Summary {
    /// The summary of a key without cells. Without an indexer, it has only digests.
    #[must_use]
    pub fn new(header: &Cell<'_>, indexer: Option<Indexer>) -> Self {
        let (kind, cleared) = (header.member_kind(), header.cleared().unwrap_or_default());
        let index = indexer.map(|indexer| Index::new(kind, indexer));
        Self {
            kind,
            cleared,
            slices: BTreeMap::new(),
            occupied: BTreeMap::new(),
            held: VersionVector::default(),
            digest: 0,
            index,
            pending: Vec::new(),
        }
    }

    /// Whether the summary still holds under a new header.
    #[must_use]
    pub fn holds_under(&self, header: &Cell<'_>) -> bool {
        header.member_kind() == self.kind && header.cleared().unwrap_or_default() == self.cleared
    }

    /// Notes the change of a cell. A default cell stands for an absent one. Each comes with the length of its record.
    pub fn note<'c>(&mut self, at: Position, subkey: &[u8], [before, after]: [(Cell<'c>, usize); 2]) {
        let living = |(cell, length): (Cell<'c>, usize)| {
            let cell = cell.after(&self.cleared);
            let mut share = Slice::default();
            if !cell.siblings.is_empty() {
                share.digest = xxh3_64_with_seed(subkey, cell.digest());
                share.bytes = (subkey.len() + length) as u64;
            }
            (cell, share)
        };
        let (before, gone) = living(before);
        let (after, come) = living(after);
        let number = (at.0 as u32 >> SLICE_BITS) as u16;
        let (slice, difference) =
            (self.slices.entry(number).or_default(), come.digest.wrapping_sub(gone.digest));
        *slice = Slice {
            digest: slice.digest.wrapping_add(difference),
            bytes: slice.bytes + come.bytes - gone.bytes,
        };
        if slice.bytes == 0 {
            self.slices.remove(&number);
        }
        self.digest = self.digest.wrapping_add(difference);
        self.held.join(&after.context);
        match (before.has_value(), after.has_value()) {
            (false, true) => *self.occupied.entry(number).or_default() += 1,
            (true, false) => match self.occupied.get_mut(&number) {
                Some(count @ 2..) => *count -= 1,
                _ => _ = self.occupied.remove(&number),
            },
            _ => {}
        }
        if self.index.is_some() {
            let before = Member::of(self.kind, subkey, &before, 0);
            let after = Member::of(self.kind, subkey, &after, 0);
            if before != after {
                self.pending.extend(after.or(before.map(|before| Member { is_removed: true, ..before })));
            }
        }
    }

    /// Brings the noted changes into the index. After an error, the summary is useless.
    pub fn flush(&mut self) -> Result<(), Error> {
        let mut pending = std::mem::take(&mut self.pending);
        // The sort is stable, so the changes of one member keep their order.
        pending.sort_by(|one, other| one.subkey.cmp(&other.subkey));
        self.index.as_mut().map_or(Ok(()), |index| index.change(&pending))
    }

    /// The index, if the summary has one.
    #[must_use]
    pub fn index(&self) -> Option<&Index> {
        self.index.as_ref()
    }

    /// The digest of all cells and the header.
    #[must_use]
    pub fn digest(&self, header: &Cell<'_>) -> u64 {
        self.digest.wrapping_add(header.digest())
    }

    /// The slices that have cells, and that of the header.
    #[must_use]
    pub fn slices(&self, header: &Cell<'_>) -> BTreeMap<u16, Slice> {
        let mut slices = self.slices.clone();
        slices.insert(HEADER_SLICE, Slice { digest: header.digest(), bytes: 0 });
        slices
    }

    /// Ranges of positions that contain all cells with a value. They skip the slices of tombstones, of which a queue has thousands.
    #[must_use]
    pub fn occupied(&self, header: Position) -> Vec<RangeInclusive<Position>> {
        let mut ranges: Vec<RangeInclusive<Position>> = Vec::new();
        let mut previous = None;
        for number in self.occupied.keys().copied() {
            let range = positions_of(header, number);
            let follows = self.slices.range(..number).next_back().map(|(before, _)| *before) == previous;
            match ranges.last_mut().filter(|_| follows) {
                Some(last) => *last = *last.start()..=*range.end(),
                None => ranges.push(range),
            }
            previous = Some(number);
        }
        ranges
    }

    /// All writes that the cells have seen.
    #[must_use]
    pub fn held(&self) -> &VersionVector {
        &self.held
    }

    /// Its memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.slices.len() * ENTRY_BYTES + self.index.as_ref().map_or(0, Index::bytes)
    }
}

/// The name that stands for a slice among the whole keys of a [`Scope`](crate::Scope).
#[must_use]
pub fn slice_name(header: &[u8], number: u16) -> Bytes {
    record_name::of_cell(header, &number.to_be_bytes()).into()
}

/// The header and the positions of the cells that a name among the whole keys of a scope stands for.
#[must_use]
pub fn slice_of_name(name: &[u8]) -> (&[u8], RangeInclusive<Position>) {
    let (header, number) = record_name::split(name);
    let all = Position::of(header).of_cells();
    let Some(number) = number.and_then(|number| number.try_into().ok()).map(u16::from_be_bytes) else {
        return (header, all);
    };
    (header, positions_of(*all.start(), number))
}

fn positions_of(header: Position, number: u16) -> RangeInclusive<Position> {
    let first = header.of_cells().start().0 | u64::from(number % HEADER_SLICE) << SLICE_BITS;
    Position(first)..=Position(first | ((1 << SLICE_BITS) - 1))
}
