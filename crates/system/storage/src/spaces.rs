//! Keeps the cells of a strong bucket apart from its keys, so that work on keys reads no page or message.
//!
//! Each space is a bucket of the inner engine. Through [`Engine`], all three look like one bucket. Releases before 0.1.4 have stored
//! cells among the keys; such a cell moves with its next write.
//!
//! Invariant: a record lies in one space, and never moves back among the keys.

mod merge;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use slipring_model::{BucketId, Position, Room, Space, record_name};

use crate::engine::{Engine, RecordKey, Unreadable, Write};
use crate::error::Error;
use crate::forward_upkeep;
use merge::MergedScan;

/// The bits of a bucket's id that select a space. Raft logs, hints and stand-ins use higher ones.
const SPACE_BITS: u32 = 3 << 28;
/// The first protocol version whose releases find records in all spaces.
const SPACES_PROTOCOL: u8 = 14;
/// The opening of a bucket looks for cells among this many keys. A bucket of queues has far fewer.
const SKIMMED_KEYS_MAX: usize = 1024;

type Visitor<'v> = &'v mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool;

/// One part of the records of a strong bucket. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordSpace {
    /// The headers of keys and objects.
    Keys = 0,
    /// The cells of keys, such as the messages of a queue. They may expire.
    Cells = 1 << 28,
    /// The cells of objects.
    Pages = 2 << 28,
}

impl RecordSpace {
    /// All spaces.
    pub const ALL: [Self; 3] = [Self::Keys, Self::Cells, Self::Pages];

    /// The space for a record.
    #[must_use]
    #[inline]
    pub fn of(name: &[u8]) -> Self {
        if !record_name::is_cell(name) {
            Self::Keys
        } else if record_name::is_of_object(name) {
            Self::Pages
        } else {
            Self::Cells
        }
    }

    /// The engine's bucket for this space of a bucket.
    #[must_use]
    #[inline]
    pub fn id_in(self, bucket: BucketId) -> BucketId {
        BucketId(bucket.0 | self as u32)
    }

    /// The positions of a bucket that an unreadable part covers in any space.
    #[must_use]
    pub fn unreadable(part: &Unreadable, bucket: BucketId) -> Option<RangeInclusive<Position>> {
        let ranges = Self::ALL.into_iter().filter_map(|space| part.within(space.id_in(bucket)));
        ranges.reduce(|one, other| *one.start().min(other.start())..=*one.end().max(other.end()))
    }

    /// Reverses [`RecordSpace::id_in`].
    pub(crate) fn bucket_of(id: BucketId) -> BucketId {
        if id.0 < SPACE_BITS { BucketId(id.0 & !SPACE_BITS) } else { id }
    }

    #[inline]
    fn place(self, at: RecordKey<'_>) -> RecordKey<'_> {
        RecordKey { bucket: self.id_in(at.bucket), ..at }
    }
}

/// Divides one bucket of another engine into spaces. The records of other buckets pass unchanged.
pub struct SpacedEngine {
    engine: Arc<dyn Engine>,
    bucket: BucketId,
    /// Until then, all records lie among the keys, as in releases before 0.1.4.
    is_divided: AtomicBool,
    /// Whether a cell may lie among the keys. If not, the reads and writes of cells need not look there.
    may_be_mixed: AtomicBool,
}

impl SpacedEngine {
    /// Opens a bucket.
    ///
    /// # Errors
    /// Any disk error but damage.
    pub fn open(engine: Arc<dyn Engine>, bucket: BucketId) -> Result<Self, Error> {
        let mut is_divided = false;
        for space in [RecordSpace::Cells, RecordSpace::Pages] {
            let skimmed =
                engine.skim(space.id_in(bucket), Position(0)..=Position(u64::MAX), &mut |_, _, _| {
                    is_divided = true;
                    false
                });
            is_divided |= match skimmed {
                // The space may have records that no read would find otherwise.
                Err(Error::Damaged { .. }) => true,
                skimmed => skimmed?.is_some(),
            };
        }
        let may_be_mixed = may_have_cells_among_keys(engine.as_ref(), bucket)?.into();
        Ok(Self { engine, bucket, is_divided: is_divided.into(), may_be_mixed })
    }

    /// Stores cells in their own spaces from now on. The first write of an object does this too.
    ///
    /// # Errors
    /// The format of the directory cannot be raised.
    pub fn divide(&self) -> Result<(), Error> {
        if !self.is_divided() {
            self.engine.raise_format(SPACES_PROTOCOL)?;
            self.is_divided.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// As [`Engine::skim`], among the keys alone.
    ///
    /// # Errors
    /// The same.
    pub fn skim_keys(
        &self,
        range: RangeInclusive<Position>,
        with: Visitor<'_>,
    ) -> Result<Option<Position>, Error> {
        self.engine.skim(self.bucket, range, with)
    }

    /// As [`Engine::scan_briefly`], in some spaces.
    ///
    /// # Errors
    /// The same.
    pub fn scan_spaces(
        &self,
        spaces: &[RecordSpace],
        range: RangeInclusive<Position>,
        with: Visitor<'_>,
    ) -> Result<Option<Position>, Error> {
        match spaces {
            [only] => self.engine.scan_briefly(only.id_in(self.bucket), range, with),
            _ if !self.is_divided() => self.engine.scan_briefly(self.bucket, range, with),
            _ => MergedScan::new(self.engine.as_ref(), self.bucket, spaces, range).run(with),
        }
    }

    #[inline]
    fn is_divided(&self) -> bool {
        self.is_divided.load(Ordering::Acquire)
    }

    #[inline]
    fn may_be_mixed(&self) -> bool {
        self.may_be_mixed.load(Ordering::Acquire)
    }

    #[inline]
    fn space_of(&self, at: RecordKey<'_>) -> RecordSpace {
        if at.bucket == self.bucket { RecordSpace::of(at.key) } else { RecordSpace::Keys }
    }

    /// The writes for the inner engine. `may_be_among_keys` tells whether a cell needs its removal there.
    fn place<'a, 'w>(
        &self,
        writes: &'a [Write<'w>],
        may_be_among_keys: impl Fn(RecordKey<'_>) -> bool,
    ) -> Result<Cow<'a, [Write<'w>]>, Error> {
        let Some(first) = writes.iter().position(|write| self.space_of(write.at) != RecordSpace::Keys) else {
            return Ok(Cow::Borrowed(writes));
        };
        if !self.is_divided() && !writes.iter().any(|write| self.space_of(write.at) == RecordSpace::Pages) {
            self.may_be_mixed.store(true, Ordering::Release);
            return Ok(Cow::Borrowed(writes));
        }
        self.divide()?;
        let mut placed = writes.to_vec();
        let mut removals = Vec::new();
        for write in placed.iter_mut().skip(first) {
            let space = self.space_of(write.at);
            if space == RecordSpace::Cells && may_be_among_keys(write.at) {
                removals.push(Write { at: write.at, record: None });
            }
            write.at = space.place(write.at);
        }
        // A reader looks among the keys first, so the old copy goes last.
        placed.append(&mut removals);
        Ok(Cow::Owned(placed))
    }
}

/// False only if a brief look has seen all keys of a bucket, and no cell among them.
fn may_have_cells_among_keys(engine: &dyn Engine, bucket: BucketId) -> Result<bool, Error> {
    let (mut keys, mut is_clear) = (0, true);
    let skimmed = engine.skim(bucket, Position(0)..=Position(u64::MAX), &mut |_, name, record| {
        keys += 1;
        is_clear &=
            keys <= SKIMMED_KEYS_MAX && record.is_some() && RecordSpace::of(name) == RecordSpace::Keys;
        is_clear
    });
    match skimmed {
        Err(Error::Damaged { .. }) => Ok(true),
        skimmed => Ok(skimmed?.is_some() || !is_clear),
    }
}

impl Engine for SpacedEngine {
    fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        let space = self.space_of(at);
        if space == RecordSpace::Cells && self.may_be_mixed() {
            let mut is_answered = false;
            self.engine.read(at, &mut |record| {
                is_answered = record.is_some() || !self.is_divided();
                if is_answered {
                    with(record);
                }
            })?;
            if is_answered {
                return Ok(());
            }
        }
        self.engine.read(space.place(at), with)
    }

    fn prefetch(&self, bucket: BucketId, positions: &[Position]) {
        self.engine.prefetch(bucket, positions);
    }

    fn apply(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        // A crash may take back the unlogged batch that has moved a cell, and keep this one.
        self.engine.apply(&self.place(writes, |_| true)?)
    }

    fn apply_unlogged(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        // A needless removal would lie in the way of each scan of keys.
        let is_among_keys = |at: RecordKey<'_>| {
            let mut is_absent = false;
            self.may_be_mixed()
                && (self.engine.read(at, &mut |record| is_absent = record.is_none()).is_err() || !is_absent)
        };
        self.engine.apply_unlogged(&self.place(writes, is_among_keys)?)
    }

    fn scan(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: Visitor<'_>,
    ) -> Result<(), Error> {
        if bucket != self.bucket || !self.is_divided() {
            return self.engine.scan(bucket, range, after, with);
        }
        let mut next = Some(after.map_or(*range.start(), |(position, _)| position.max(*range.start())));
        while let Some(from) = next.filter(|from| from <= range.end()) {
            next =
                self.scan_spaces(&RecordSpace::ALL, from..=*range.end(), &mut |position, name, record| {
                    Some((position, name)) <= after || with(position, name, record)
                })?;
        }
        Ok(())
    }

    fn scan_briefly(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        with: Visitor<'_>,
    ) -> Result<Option<Position>, Error> {
        if bucket != self.bucket {
            return self.engine.scan_briefly(bucket, range, with);
        }
        self.scan_spaces(&RecordSpace::ALL, range, with)
    }

    forward_upkeep!(engine);
}
