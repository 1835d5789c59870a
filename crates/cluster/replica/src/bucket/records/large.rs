//! The positions of large records. To read one takes milliseconds, so other tasks of the thread must not wait for it.
//!
//! A read apart costs far more than a small read, and many of them start hundreds of threads. So a mark must not cover the
//! neighbours of a large record, such as the keys with its hash tag, and it ends once a small record is seen in its place.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use slipring_model::Position;
use slipring_tasks::{LARGE_BYTES, run_for};

/// The number of marks is 2 to this power. Positions that share one only take turns in it.
const MARK_BITS: u32 = 14;
/// Spreads all bits of a position over the high ones. Source: Fibonacci hashing (Knuth).
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// Positions at which the last record that was read or stored was large.
pub(crate) struct LargeRecords {
    /// Absent until there is one. Most buckets have none.
    marks: OnceLock<Box<[AtomicBool]>>,
}

impl LargeRecords {
    pub(crate) fn new() -> Self {
        Self { marks: OnceLock::new() }
    }

    /// Notes the size of a record.
    #[inline(always)]
    pub(crate) fn note(&self, at: Position, bytes: usize) {
        let is_large = bytes >= LARGE_BYTES;
        if is_large {
            self.marks.get_or_init(|| (0..1 << MARK_BITS).map(|_| AtomicBool::new(false)).collect());
        }
        if let Some(mark) = self.mark(at).filter(|mark| mark.load(Ordering::Relaxed) != is_large) {
            mark.store(is_large, Ordering::Relaxed);
        }
    }

    /// Runs a read at a position, as [`run_for`] does if the record may be large.
    #[inline(always)]
    pub(crate) fn read<R>(&self, at: Position, read: impl FnOnce() -> R) -> R {
        run_for(if self.may_be_large(at) { LARGE_BYTES } else { 0 }, read)
    }

    #[inline(always)]
    fn may_be_large(&self, at: Position) -> bool {
        self.mark(at).is_some_and(|mark| mark.load(Ordering::Relaxed))
    }

    #[inline(always)]
    fn mark(&self, at: Position) -> Option<&AtomicBool> {
        self.marks.get()?.get((at.0.wrapping_mul(SPREAD) >> (u64::BITS - MARK_BITS)) as usize)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;
    use std::sync::Arc;
    use std::sync::mpsc::{Receiver, TrySendError, sync_channel};
    use std::time::Duration;

    use parking_lot::Mutex;
    use slipring_model::{BucketId, BucketPolicy};
    use slipring_service::{Cell, Change};
    use slipring_storage::{Engine, Error, MemoryEngine, RecordKey, Write};
    use tokio::task::yield_now;

    use super::*;
    use crate::bucket::QuorumReplica;
    use crate::bucket::tests::has_passed_alone;

    /// An engine that reads and writes large records only once another task has run.
    struct Waiting {
        engine: MemoryEngine,
        another: Mutex<Receiver<()>>,
    }

    impl Waiting {
        fn wait(&self) {
            self.another.lock().recv_timeout(Duration::from_secs(30)).expect("other tasks go on");
        }
    }

    impl Engine for Waiting {
        fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
            self.engine.read(at, &mut |record| {
                if record.is_some() {
                    self.wait();
                }
                with(record);
            })
        }

        fn apply(&self, writes: &[Write<'_>]) -> Result<(), Error> {
            self.wait();
            self.engine.apply(writes)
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

        fn sync(&self) -> Result<(), Error> {
            Ok(())
        }
    }

    #[test]
    fn mark_covers_one_record_while_it_is_large() {
        let (records, large) = (LargeRecords::new(), Position::of(b"{tag}large"));
        records.note(large, LARGE_BYTES);
        let neighbours = (0..1_000).map(|number| Position::of(format!("{{tag}}{number}").as_bytes()));
        assert_eq!(neighbours.filter(|at| records.may_be_large(*at)).count(), 0);
        assert!(records.may_be_large(large));
        records.note(large, LARGE_BYTES - 1);
        assert!(!records.may_be_large(large));
    }

    #[test]
    fn other_tasks_go_on_beside_a_large_record() {
        // Only one large value of a process has a thread apart, and another test may have it.
        if has_passed_alone("bucket::records::large::tests::other_tasks_go_on_beside_a_large_record") {
            return;
        }
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().expect("a runtime");
        let (other, another) = sync_channel(0);
        let engine = Arc::new(Waiting { engine: MemoryEngine::new(), another: Mutex::new(another) });
        let name = "default".parse().expect("a name");
        let bucket =
            QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), engine, 1).expect("a bucket");
        let value = Change::Put { value: vec![0; LARGE_BYTES].into(), expires_at: None, seen: None };
        let mut cell = Vec::new();
        Cell::default()
            .changed(&value, slipring_model::Dot::default(), slipring_model::Timestamp(1))
            .encode(&mut cell);
        let at = Position::of(b"key");
        let bucket = Arc::new(bucket);
        let written = Arc::clone(&bucket);
        let work = runtime.spawn(async move {
            let is_stored = written.merge(at, b"key", &cell, 1).is_ok();
            // From here on, the thread runs all tasks again.
            yield_now().await;
            is_stored && written.cell(at, b"key").is_ok_and(|read| read.is_some())
        });
        // This task waits for the partition of the large record, which stays locked while it is written.
        runtime.spawn(async move { bucket.backlog(0, |_| true) });
        runtime.spawn(async move {
            while !matches!(other.try_send(()), Err(TrySendError::Disconnected(()))) {
                yield_now().await;
            }
        });
        assert!(runtime.block_on(work).expect("no panic"));
    }
}
