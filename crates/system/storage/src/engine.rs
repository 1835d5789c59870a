//! The interface of all engines.

use std::ops::RangeInclusive;

use slipring_model::{BucketId, Position, Room, Space};

use crate::Error;

/// The location of a record. Records are ordered by bucket, position and key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordKey<'a> {
    /// Its bucket.
    pub bucket: BucketId,
    /// Its position.
    pub position: Position,
    /// Its key.
    pub key: &'a [u8],
}

/// One change to one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write<'a> {
    /// The record.
    pub at: RecordKey<'a>,
    /// Its new bytes; `None` removes it.
    pub record: Option<&'a [u8]>,
}

/// The part of a damaged table that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// The engine's number for the table.
    pub table: u64,
    /// The places of its first and its last record. Some records between them may be whole.
    pub places: RangeInclusive<(BucketId, Position)>,
}

impl Unreadable {
    /// The positions of a bucket in this part.
    #[must_use]
    pub fn within(&self, bucket: BucketId) -> Option<RangeInclusive<Position>> {
        let first = (*self.places.start()).max((bucket, Position(0)));
        let last = (*self.places.end()).min((bucket, Position(u64::MAX)));
        (first <= last).then_some(first.1..=last.1)
    }
}

/// An ordered store of records. All tasks of a node share it; calls are short and may come from any thread.
pub trait Engine: Send + Sync + 'static {
    /// Calls `with` once, with the record or with `None`. `with` must not call the engine.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the stored bytes are corrupt. `with` is not called then.
    fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error>;

    /// Loads the records at these positions into the processor's cache, because they are read soon. Waits for no lock and
    /// for no disk.
    fn prefetch(&self, _bucket: BucketId, _positions: &[Position]) {}

    /// Applies all writes or none. When a disk engine returns, the operating system has the writes, so they
    /// survive the death of the process.
    ///
    /// # Errors
    /// Any disk error. If the outcome is unknown, the engine refuses further writes.
    fn apply(&self, writes: &[Write<'_>]) -> Result<(), Error>;

    /// Visits a bucket's records of a range of positions in order, strictly after `after`, until `with`
    /// returns `false`. `with` gets `None` for a corrupt record, and must not call the engine.
    ///
    /// # Errors
    /// Any disk error; [`Error::Damaged`] if the keys in the range are unreadable.
    fn scan(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<(), Error>;

    /// As [`Engine::scan`] from the start of a range, but may end after it has passed many records that were removed lately. Then it
    /// returns the position of the rest.
    ///
    /// # Errors
    /// As [`Engine::scan`].
    fn scan_briefly(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<Option<Position>, Error> {
        self.scan(bucket, range, None, with).map(|()| None)
    }

    /// Syncs all writes applied before the call. Does nothing in memory.
    ///
    /// # Errors
    /// Any disk error. A power failure may then lose the writes since the last sync.
    fn sync(&self) -> Result<(), Error>;

    /// Durably marks the store as one that may contain the packs of a [`crate::PackedEngine`], so that a release without packs
    /// refuses to open it. May wait for the disk.
    ///
    /// # Errors
    /// Any disk error. No pack may be written then.
    fn allow_packs(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Which writes are accepted if they leave `growth` more bytes than before. Cheap, because every write
    /// asks.
    fn room(&self, _growth: u64) -> Room {
        Room::Ample
    }

    /// As [`Self::room`], for a copy of another replica's data. The limit is a little higher, so that
    /// replicas of similar size refuse a write before it begins and not halfway.
    fn room_for_copy(&self, growth: u64) -> Room {
        self.room(growth)
    }

    /// A number that each change increases and a clean shutdown preserves; 0 for engines without persistence.
    /// `None` after a failed change, because its outcome is unknown.
    fn batches(&self) -> Option<u64> {
        Some(0)
    }

    /// The space in use and the space left.
    fn space(&self) -> Space {
        Space::default()
    }

    /// Measures the free space. If a full disk had stopped all writes and has room again, accepts writes
    /// again and returns `true`. A write that failed before may then be present. May wait for the disk.
    ///
    /// # Errors
    /// Any disk error; writes remain stopped.
    fn check_room(&self) -> Result<bool, Error> {
        Ok(false)
    }

    /// Whether the disk has answered all accesses that began before the last call that returned `true`. Never waits.
    fn probe(&self) -> bool {
        true
    }

    /// Whether an access has met a table with an unreadable part. Never waits.
    fn has_damaged_table(&self) -> bool {
        false
    }

    /// Searches the tables for an unreadable part. May read all of them.
    ///
    /// # Errors
    /// Any disk error.
    fn find_unreadable(&self) -> Result<Option<Unreadable>, Error> {
        Ok(None)
    }

    /// Syncs, and then writes a table again without its unreadable part. Records of that part that were not written since
    /// [`Self::find_unreadable`] may be lost, but none returns to an older value.
    ///
    /// # Errors
    /// Any disk error. The table may then still be damaged.
    fn drop_unreadable(&self, _part: &Unreadable) -> Result<(), Error> {
        Ok(())
    }
}
