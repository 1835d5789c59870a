//! Reopening of the store in the running process, once a full disk has room or files are free again.
//!
//! The engine accepts no writes after a failure of the store or of a sync. Reopening reads the files as a start of the
//! process does, but keeps the memtables, because only they have the unlogged batches.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slipring_model::{Backoff, Room};

use super::records::Records;
use super::{DiskEngine, Open, sizes_of};
use crate::Error;
use crate::open_files::are_files_short;

/// How long to wait for calls in progress.
const CALLS_PATIENCE: Duration = Duration::from_secs(5);
const CALLS_INTERVAL: Duration = Duration::from_millis(1);
/// The first and the longest wait between two attempts, because the disk may soon be full again.
const RESTS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
/// After this time without a failure, the next reopening happens without delay.
const LASTED: Duration = Duration::from_secs(60);

/// The time of the last opening, and the wait before the next one.
#[derive(Default)]
pub(super) struct Retry {
    last: Option<(Instant, Backoff)>,
}

impl Retry {
    /// Whether an attempt is allowed now. If so, records it.
    fn begin(&mut self, now: Instant) -> bool {
        let mut backoff = Backoff::new(RESTS.0, RESTS.1);
        if let Some((last, before)) = self.last.filter(|(last, _)| now.duration_since(*last) < LASTED) {
            if now.duration_since(last) < before.delay() {
                return false;
            }
            backoff = before;
            backoff.increase();
        }
        self.last = Some((now, backoff));
        true
    }
}

impl DiskEngine {
    /// Opens the store again if the cause of its failure is over. Returns whether it did.
    pub(super) fn reopen_where_stopped(&self) -> Result<bool, Error> {
        let health = &self.health;
        let is_over = match health.stopped().as_deref() {
            Some(Error::Full { .. }) => health.space.room(0) != Room::Spent,
            Some(Error::NoFiles { .. }) => !are_files_short(),
            Some(Error::Interrupted { .. }) => true,
            _ => false,
        };
        let Some(mut retry) = self.retry.try_lock().filter(|_| is_over) else { return Ok(false) };
        if !retry.begin(Instant::now()) {
            return Ok(false);
        }
        // The system may report space that this user is not allowed to use.
        if health.probe().is_err() {
            return Ok(false);
        }
        if !self.close() {
            return Ok(false);
        }
        self.open_again().map(|()| true)
    }

    fn open_again(&self) -> Result<(), Error> {
        let health = &self.health;
        let mut unflushed = self.unflushed.lock();
        let seal = self.seal.as_ref();
        let records = Records::open(
            &self.dir,
            &self.mark,
            health,
            &self.cache,
            seal,
            sizes_of(health),
            unflushed.as_ref(),
        );
        let open = records.and_then(Open::start);
        self.open.store(Some(Arc::new(open.inspect_err(|error| {
            if !error.passes() && !matches!(error, Error::InUse { .. }) {
                health.stop(error);
            }
        })?)));
        *unflushed = None;
        health.resume();
        Ok(())
    }

    /// Closes the store once no call is in progress. Returns `false` if the calls take too long.
    fn close(&self) -> bool {
        let Some(mut open) = self.open.swap(None) else { return true };
        let began = Instant::now();
        loop {
            match Arc::try_unwrap(open) {
                Ok(closed) => {
                    // A flush must not go on beside this.
                    drop(closed.flusher);
                    *self.unflushed.lock() = Some(closed.records.unflushed());
                    return true;
                }
                Err(used) if began.elapsed() > CALLS_PATIENCE => {
                    self.open.store(Some(used));
                    return false;
                }
                Err(used) => open = used,
            }
            std::thread::sleep(CALLS_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use rustix::io::Errno;
    use slipring_model::{BucketId, Position};

    use super::*;
    use crate::{Engine, RecordKey, Write};

    #[test]
    fn interrupted_write_is_not_reported_as_lack_of_files() {
        let folder = tempfile::tempdir().expect("a folder");
        let engine = DiskEngine::open(folder.path()).expect("opened");
        let interrupted = io::Error::from_raw_os_error(Errno::INTR.raw_os_error());
        let first = engine
            .health
            .change(|| Err::<(), _>(Error::io(folder.path(), &interrupted)))
            .expect_err("it broke off");
        assert!(matches!(first, Error::Interrupted { .. }), "whether it happened is not known: {first}");
        let second = engine.health.change(|| Ok::<(), Error>(())).expect_err("the store must look first");
        assert!(matches!(second, Error::Refused { .. }), "it was not tried: {second}");
        assert!(![first, second].iter().any(|error| error.to_string().contains("open files")));
        assert!(engine.reopen_where_stopped().expect("opened again"));
        assert_eq!(engine.health.change(|| Ok::<(), Error>(())), Ok(()));
    }

    #[test]
    fn writes_and_syncs_during_a_reopening_can_be_tried_again() {
        let folder = tempfile::tempdir().expect("a folder");
        let engine = DiskEngine::open(folder.path()).expect("opened");
        let at = RecordKey { bucket: BucketId(0), position: Position(0), key: b"key" };
        let write = || engine.apply(&[Write { at, record: Some(b"value") }]);
        write().expect("applied");
        assert!(engine.close());
        for refused in [write(), engine.sync(), engine.read(at, &mut |_| ())] {
            assert!(refused.is_err_and(|error| error.was_not_tried()));
        }
        let full = Error::Full { place: "here".to_owned() };
        assert_eq!(engine.health.change(|| Err::<(), _>(full.clone())), Err(full));
        for refused in [write(), engine.sync()] {
            assert!(matches!(refused, Err(Error::NoRoom { .. })));
        }
        assert!(engine.reopen_where_stopped().expect("opened again"));
        engine.read(at, &mut |record| assert_eq!(record, Some(&b"value"[..]))).expect("read");
        assert_eq!(write(), Ok(()));
    }

    #[test]
    fn waits_between_openings_grow_to_a_limit_and_start_over() {
        let (mut retry, mut now) = (Retry::default(), Instant::now());
        assert!(retry.begin(now) && !retry.begin(now));
        assert!(!retry.begin(now + RESTS.0 - Duration::from_millis(1)));
        for rest in [500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000] {
            now += Duration::from_millis(rest);
            assert!(!retry.begin(now - Duration::from_millis(1)), "{rest}");
            assert!(retry.begin(now), "{rest}");
        }
        now += LASTED;
        assert!(retry.begin(now) && retry.begin(now + RESTS.0));
    }
}
