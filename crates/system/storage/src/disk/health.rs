//! Whether the engine accepts writes: the free space of its disk, and the failure that stopped it.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use slipring_model::Room;

use super::accesses::Accesses;
use super::sstable;
use crate::Error;
use crate::disk_space::DiskSpace;

/// The bytes that a disk must accept to count as not full.
const PROBE_BYTES: usize = 64 * 1024;

/// The state of one engine's disk.
pub(super) struct Health {
    dir: PathBuf,
    pub(super) space: DiskSpace,
    /// The reason why the engine refuses writes, if it does.
    stopped: ArcSwapOption<Error>,
    /// Set before `stopped`, and never reset. Each write asks for room, and this is much cheaper to read.
    has_ever_stopped: AtomicBool,
    pub(super) accesses: Accesses,
    /// Whether the store has reported a damaged table.
    has_damage: AtomicBool,
    /// The damage at which a compaction has failed. Writes go on while memory has room for them, so that they can repair it.
    compaction_failure: ArcSwapOption<Error>,
}

impl Health {
    /// The disk of an existing directory.
    pub(super) fn of(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            space: DiskSpace::of(dir),
            stopped: ArcSwapOption::empty(),
            has_ever_stopped: AtomicBool::new(false),
            accesses: Accesses::default(),
            has_damage: AtomicBool::new(false),
            compaction_failure: ArcSwapOption::empty(),
        }
    }

    /// The failure that stopped all writes.
    pub(super) fn stopped(&self) -> Option<Arc<Error>> {
        self.stopped.load_full()
    }

    /// Which writes are accepted, given the answer for the disk's free space.
    pub(super) fn room(&self, by_space: impl FnOnce(&DiskSpace) -> Room) -> Room {
        if !self.has_ever_stopped.load(Ordering::SeqCst) {
            return by_space(&self.space);
        }
        match self.stopped.load().as_deref() {
            None => by_space(&self.space),
            Some(Error::Full { .. }) => Room::Spent,
            // The failed write itself reports the reason.
            Some(_) => Room::Ample,
        }
    }

    /// Accepts writes again.
    pub(super) fn resume(&self) {
        self.compaction_failure.store(None);
        self.stopped.store(None);
    }

    /// Lets flushes and compactions run again after a repair.
    pub(super) fn resume_compactions(&self) {
        self.compaction_failure.store(None);
    }

    pub(super) fn has_damage(&self) -> bool {
        self.has_damage.load(Ordering::Acquire)
    }

    /// Notes that all tables are readable. If a compaction has failed nevertheless, the store must be opened again.
    pub(super) fn clear_damage(&self) {
        self.has_damage.store(false, Ordering::Release);
        if let Some(cause) = self.compaction_failure.load().as_deref() {
            self.stop(&Error::Interrupted {
                place: self.dir.display().to_string(),
                detail: cause.to_string(),
            });
        }
    }

    /// Moves records between tables, as [`Health::change`] does. Damage stops only further flushes and compactions.
    pub(super) fn merge<R>(&self, merge: impl FnOnce() -> Result<R, Error>) -> Result<R, Error> {
        self.check_merging()?;
        self.change(|| match merge() {
            Err(damage @ Error::Damaged { .. }) if self.has_damage() => {
                self.compaction_failure.store(Some(Arc::new(damage.clone())));
                Ok(Err(damage))
            }
            result => result.map(Ok),
        })?
    }

    /// # Errors
    /// The reason why the store takes over no more records.
    pub(super) fn check_merging(&self) -> Result<(), Error> {
        self.compaction_failure
            .load()
            .as_deref()
            .map_or(Ok(()), |damage| Err(Error::Stopped(damage.to_string())))
    }

    /// The error for a write that has not got its turn at the disk.
    pub(super) fn overloaded(&self) -> Error {
        Error::Overloaded { place: self.dir.display().to_string() }
    }

    /// Makes a change, unless an earlier one failed. If this one fails, later ones are refused.
    pub(super) fn change<R>(&self, change: impl FnOnce() -> Result<R, Error>) -> Result<R, Error> {
        self.check()?;
        change().map_err(unsure).inspect_err(|error| self.stop(error))
    }

    /// # Errors
    /// The reason why nothing can be written now.
    pub(super) fn check(&self) -> Result<(), Error> {
        if !self.has_ever_stopped.load(Ordering::SeqCst) {
            return Ok(());
        }
        match self.stopped.load().as_deref() {
            None => Ok(()),
            Some(Error::Full { place }) => Err(Error::NoRoom { place: place.clone() }),
            Some(Error::NoFiles { place }) => {
                let detail = "an earlier write found no file free, so this one was not tried".to_owned();
                Err(Error::Busy { place: place.clone(), detail })
            }
            Some(Error::Interrupted { place, .. }) => {
                let detail = "an earlier write was interrupted, so this one was not tried".to_owned();
                Err(Error::Refused { place: place.clone(), detail })
            }
            Some(stopped @ Error::Stopped(_)) => Err(stopped.clone()),
            Some(cause) => Err(Error::Stopped(cause.to_string())),
        }
    }

    /// Refuses all further writes, unless the failed one had no effect. A permanent cause replaces a temporary one.
    pub(super) fn stop(&self, cause: &Error) {
        self.space.measure();
        if matches!(cause, Error::NoRoom { .. } | Error::Overloaded { .. }) {
            return;
        }
        self.has_ever_stopped.store(true, Ordering::SeqCst);
        self.stopped.rcu(|before| match before {
            Some(before) if !before.passes() || cause.passes() => Some(Arc::clone(before)),
            _ => Some(Arc::new(cause.clone())),
        });
    }

    /// Converts an error of an access to tables.
    pub(super) fn failure(&self, error: &lsm_tree::Error) -> Error {
        let error = sstable::failure(&self.dir, error);
        self.note_damage(&error);
        error
    }

    /// Asks for a search of the tables if an access to them has met damage.
    pub(super) fn note_damage(&self, error: &Error) {
        if matches!(error, Error::Damaged { .. }) {
            self.has_damage.store(true, Ordering::Release);
        }
    }

    /// The error for corrupt bytes among the records.
    pub(super) fn damaged(&self, detail: &str) -> Error {
        Error::Damaged { place: self.dir.display().to_string(), detail: detail.to_owned() }
    }

    /// Writes a small file next to the store, to test whether the disk accepts it.
    pub(super) fn probe(&self) -> io::Result<()> {
        let path = self.dir.join("probe");
        let written = File::create(&path).and_then(|mut file| {
            file.write_all(&[0; PROBE_BYTES])?;
            file.sync_all()
        });
        // A remaining file does no harm, and the next probe replaces it.
        let _ = std::fs::remove_file(&path);
        written
    }
}

/// The error of an interrupted change. If the system refused temporarily, the outcome is unknown.
pub(super) fn unsure(error: Error) -> Error {
    match error {
        Error::Busy { place, .. } => Error::NoFiles { place },
        Error::Refused { place, detail } => Error::Interrupted { place, detail },
        error => error,
    }
}
