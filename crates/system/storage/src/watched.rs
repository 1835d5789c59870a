//! An engine that notifies an observer of every changed record.

use std::ops::RangeInclusive;
use std::sync::Arc;

use slipring_model::{BucketId, Position, Room, Space};

use crate::engine::{Engine, RecordKey, Unreadable, Write};
use crate::error::Error;

/// Receives notifications of changed records.
pub trait Observer: Send + Sync + 'static {
    /// A record was changed or removed. The caller may hold locks, so this must be short and must not call
    /// the engine.
    fn changed(&self, at: RecordKey<'_>);
}

/// Forwards all calls to another engine, and notifies an observer of changes once they are applied.
pub struct WatchedEngine {
    engine: Arc<dyn Engine>,
    observer: Arc<dyn Observer>,
}

impl WatchedEngine {
    /// Watches `engine`.
    #[must_use]
    pub fn new(engine: Arc<dyn Engine>, observer: Arc<dyn Observer>) -> Self {
        Self { engine, observer }
    }
}

impl Engine for WatchedEngine {
    fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        self.engine.read(at, with)
    }

    fn prefetch(&self, bucket: BucketId, positions: &[Position]) {
        self.engine.prefetch(bucket, positions);
    }

    fn apply(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        let applied = self.engine.apply(writes);
        // Failed writes may be present nevertheless.
        writes.iter().for_each(|write| self.observer.changed(write.at));
        applied
    }

    fn apply_unlogged(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        let applied = self.engine.apply_unlogged(writes);
        for write in writes {
            self.observer.changed(write.at);
        }
        applied
    }

    fn scan(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<(), Error> {
        self.engine.scan(bucket, range, after, with)
    }

    fn scan_briefly(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<Option<Position>, Error> {
        self.engine.scan_briefly(bucket, range, with)
    }

    fn sync(&self) -> Result<(), Error> {
        self.engine.sync()
    }

    fn sync_marked(&self) -> Result<(), Error> {
        self.engine.sync_marked()
    }

    fn checkpoint(&self) -> Result<(), Error> {
        self.engine.checkpoint()
    }

    fn unsynced_bytes(&self) -> u64 {
        self.engine.unsynced_bytes()
    }

    fn torn_tails(&self) -> u64 {
        self.engine.torn_tails()
    }

    fn allow_packs(&self) -> Result<(), Error> {
        self.engine.allow_packs()
    }

    fn room(&self, growth: u64) -> Room {
        self.engine.room(growth)
    }

    fn room_for_copy(&self, growth: u64) -> Room {
        self.engine.room_for_copy(growth)
    }

    fn batches(&self) -> Option<u64> {
        self.engine.batches()
    }

    fn space(&self) -> Space {
        self.engine.space()
    }

    fn check_room(&self) -> Result<bool, Error> {
        self.engine.check_room()
    }

    fn probe(&self) -> bool {
        self.engine.probe()
    }

    fn has_damaged_table(&self) -> bool {
        self.engine.has_damaged_table()
    }

    fn find_unreadable(&self) -> Result<Option<Unreadable>, Error> {
        self.engine.find_unreadable()
    }

    fn drop_unreadable(&self, part: &Unreadable) -> Result<(), Error> {
        self.engine.drop_unreadable(part)
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::memory::MemoryEngine;

    #[derive(Default)]
    struct Seen(Mutex<Vec<Vec<u8>>>);

    impl Observer for Seen {
        fn changed(&self, at: RecordKey<'_>) {
            self.0.lock().push(at.key.to_vec());
        }
    }

    #[test]
    fn observer_hears_of_each_record_that_is_written_or_removed() {
        let seen = Arc::new(Seen::default());
        let engine =
            WatchedEngine::new(Arc::new(MemoryEngine::new()), Arc::clone(&seen) as Arc<dyn Observer>);
        let at = |key: &'static [u8]| RecordKey { bucket: BucketId(0), position: Position(1), key };
        let write = |key, record| Write { at: at(key), record };
        engine.apply(&[write(b"a", Some(b"1")), write(b"b", Some(b"2"))]).expect("memory takes it");
        engine.apply(&[write(b"a", None)]).expect("memory takes it");
        engine.read(at(b"b"), &mut |record| assert_eq!(record, Some(&b"2"[..]))).expect("it is there");
        assert_eq!(*seen.0.lock(), [b"a", b"b", b"a"]);
    }
}
