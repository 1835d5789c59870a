//! The free space of the disk: measured at intervals, and adjusted by the bytes written since.
//!
//! With less free space than the reserve, writes that grow the data are refused. With less than half of it,
//! all writes are. The store's own flushes and compactions borrow from the reserve, which refuses no write. If the store
//! needs more than the reserve for them, writes that grow the data are refused earlier.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rustix::fs::statvfs;
use slipring_model::{Room, Space};

/// The free space is measured again after this many written bytes.
const STEP_BYTES: u64 = 1024 * 1024;
/// The default reserve is the disk's size divided by this, within bounds.
const RESERVE_SHARE: u64 = 20;
const RESERVE_BYTES_MIN: u64 = 16 * 1024 * 1024;
const RESERVE_BYTES_MAX: u64 = 2 * 1024 * 1024 * 1024;
/// On a small disk, the reserve is at most the size divided by this.
const RESERVE_SHARE_MAX: u64 = 4;

/// The free space on the disk of one directory.
#[derive(Debug)]
pub(crate) struct DiskSpace {
    directory: PathBuf,
    total: AtomicU64,
    free: AtomicU64,
    /// Bytes written since `free` was measured.
    since: AtomicU64,
    /// Bytes of writes that have found room, and still wait for the log.
    waiting: AtomicU64,
    /// The operator's setting; 0 for the default.
    set: AtomicU64,
    /// The bytes that the store needs to go on with its compactions.
    needed: AtomicU64,
    /// The most bytes that the store is writing now, and removes or replaces at the end.
    lent: AtomicU64,
    /// Whether writes are refused. This ends at slightly more free space than it began.
    is_scarce: AtomicBool,
}

impl DiskSpace {
    /// The disk of an existing directory.
    pub(crate) fn of(directory: &Path) -> Self {
        let space = Self {
            directory: directory.to_owned(),
            total: AtomicU64::new(0),
            free: AtomicU64::new(u64::MAX),
            since: AtomicU64::new(0),
            waiting: AtomicU64::new(0),
            set: AtomicU64::new(0),
            needed: AtomicU64::new(0),
            lent: AtomicU64::new(0),
            is_scarce: AtomicBool::new(false),
        };
        space.measure();
        space
    }

    /// Keeps the given number of bytes free; 0 for the default.
    pub(crate) fn set_reserve(&self, bytes: u64) {
        self.set.store(bytes, Ordering::Relaxed);
        self.measure();
    }

    /// The reserve without a setting; `None` if the system reports no size.
    pub(crate) fn default_reserve(&self) -> Option<u64> {
        Some(self.total.load(Ordering::Relaxed)).filter(|total| *total > 0).map(share_of)
    }

    /// Keeps the given number of bytes free for the store, even if the reserve is smaller.
    pub(crate) fn set_needed(&self, bytes: u64) {
        self.needed.store(bytes, Ordering::Relaxed);
    }

    /// Counts up to the given number of bytes that the disk loses as free, until [`Self::take_back`].
    pub(crate) fn lend(&self, bytes: u64) {
        self.lent.store(bytes, Ordering::Relaxed);
    }

    /// Ends a loan.
    pub(crate) fn take_back(&self) {
        self.lend(0);
        self.measure();
    }

    /// Measures the free space. If the system reports none, the disk counts as empty until a write fails.
    pub(crate) fn measure(&self) {
        let (expected, lent) = (self.unwritten(), self.lent.load(Ordering::Relaxed));
        self.since.store(0, Ordering::Relaxed);
        if let Ok(told) = statvfs(&self.directory) {
            self.total.store(told.f_blocks.saturating_mul(told.f_frsize), Ordering::Relaxed);
            let free = told.f_bavail.saturating_mul(told.f_frsize);
            self.free.store(expected.clamp(free, free.saturating_add(lent)), Ordering::Relaxed);
        }
        if self.room(0) != Room::Ample {
            self.is_scarce.store(true, Ordering::Relaxed);
        } else if !self.is_near_reserve() {
            self.is_scarce.store(false, Ordering::Relaxed);
        }
    }

    /// As [`DiskSpace::room`], for a write that is refused without room. Refused writes never bring the free space below
    /// the reserve, so a refusal near it makes room scarce.
    pub(crate) fn admit(&self, growth: u64) -> Room {
        let room = self.room(growth);
        if room != Room::Ample && self.is_near_reserve() {
            self.is_scarce.store(true, Ordering::Relaxed);
        }
        room
    }

    fn is_near_reserve(&self) -> bool {
        self.free() < with_margin(self.kept(0))
    }

    /// Runs a write of the given number of bytes. They count from now on, or all writes that wait together would get the same room.
    pub(crate) fn spend<R>(&self, bytes: u64, write: impl FnOnce() -> R) -> R {
        self.waiting.fetch_add(bytes, Ordering::Relaxed);
        let written = write();
        self.waiting.fetch_sub(bytes, Ordering::Relaxed);
        written
    }

    /// Subtracts written bytes from the free space.
    pub(crate) fn wrote(&self, bytes: u64) {
        if self.since.fetch_add(bytes, Ordering::Relaxed) + bytes >= STEP_BYTES {
            self.measure();
        }
    }

    /// Which writes are accepted if they add `growth` bytes.
    pub(crate) fn room(&self, growth: u64) -> Room {
        let kept = self.kept(growth);
        let enough = if self.is_scarce.load(Ordering::Relaxed) { with_margin(kept) } else { kept };
        judge(self.free().saturating_sub(growth), enough, self.reserve() / 2)
    }

    /// Whether all writes are accepted if they add `growth` bytes.
    pub(crate) fn has_room(&self, growth: u64) -> bool {
        self.room(growth) == Room::Ample
    }

    /// As [`DiskSpace::room`], for a copy of another replica's data, which may use a quarter of the reserve.
    pub(crate) fn room_for_copy(&self, growth: u64) -> Room {
        judge(self.free().saturating_sub(growth), self.kept(growth) / 4 * 3, self.reserve() / 2)
    }

    /// The bytes that must stay free after a write. The store copies the write twice: into a table, and in a compaction.
    fn kept(&self, growth: u64) -> u64 {
        match self.needed.load(Ordering::Relaxed) {
            0 => self.reserve(),
            needed => self.reserve().max(needed.saturating_add(growth.saturating_mul(2))),
        }
    }

    pub(crate) fn space(&self) -> Space {
        let (total, free) = (self.total.load(Ordering::Relaxed), self.free());
        let used = total.saturating_sub(free);
        Space { room: self.room(0), used, free, limit: total, reserve: self.kept(0) }
    }

    pub(crate) fn free(&self) -> u64 {
        self.unwritten().saturating_sub(self.waiting.load(Ordering::Relaxed))
    }

    fn unwritten(&self) -> u64 {
        self.free.load(Ordering::Relaxed).saturating_sub(self.since.load(Ordering::Relaxed))
    }

    fn reserve(&self) -> u64 {
        match self.set.load(Ordering::Relaxed) {
            0 => share_of(self.total.load(Ordering::Relaxed)),
            set => set,
        }
    }
}

/// The default reserve for a disk of `total` bytes.
fn share_of(total: u64) -> u64 {
    (total / RESERVE_SHARE).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX).min(total / RESERVE_SHARE_MAX)
}

/// Once room is scarce, it is ample again with an eighth more than the reserve.
fn with_margin(reserve: u64) -> u64 {
    reserve.saturating_add(reserve / 8)
}

fn judge(free: u64, enough: u64, least: u64) -> Room {
    match free {
        free if free >= enough => Room::Ample,
        free if free >= least => Room::Scarce,
        _ => Room::Spent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_changes_at_each_threshold() {
        let folder = tempfile::tempdir().expect("a folder");
        let space = DiskSpace::of(folder.path());
        space.set.store(800, Ordering::Relaxed);
        let with = |free| {
            space.free.store(free, Ordering::Relaxed);
            (space.room(0), space.room_for_copy(0))
        };
        let writes = |free| with(free).0;
        assert_eq!([801, 800, 799].map(writes), [Room::Ample, Room::Ample, Room::Scarce]);
        assert_eq!([401, 400, 399, 0].map(writes), [Room::Scarce, Room::Scarce, Room::Spent, Room::Spent]);
        let copies = [601, 600, 599, 399].map(|free| with(free).1);
        assert_eq!(copies, [Room::Ample, Room::Ample, Room::Scarce, Room::Spent]);
        space.is_scarce.store(true, Ordering::Relaxed);
        assert_eq!([899, 900, 901].map(writes), [Room::Scarce, Room::Ample, Room::Ample]);
        space.set.store(u64::MAX, Ordering::Relaxed);
        assert_eq!(writes(u64::MAX), Room::Ample);
    }

    #[test]
    fn a_refusal_near_the_reserve_makes_room_scarce() {
        // The system reports nothing for this path, so only the test changes the free space.
        let space = DiskSpace::of(Path::new(""));
        space.set_reserve(800);
        let write = |free, growth| {
            space.free.store(free, Ordering::Relaxed);
            let admitted = space.admit(growth);
            space.measure();
            (admitted, space.space().room)
        };
        assert_eq!(write(900, 200), (Room::Scarce, Room::Ample), "only this write is too large");
        assert_eq!(write(810, 10), (Room::Ample, Room::Ample));
        assert_eq!(write(810, 11), (Room::Scarce, Room::Scarce));
        assert_eq!(write(900, 0), (Room::Ample, Room::Ample));
        assert_eq!(write(810, 10), (Room::Ample, Room::Ample));
    }

    #[test]
    fn need_of_the_store_refuses_growth_and_no_deletion() {
        let space = DiskSpace::of(Path::new(""));
        space.set_reserve(800);
        space.set_needed(2_000);
        space.free.store(2_300, Ordering::Relaxed);
        assert_eq!([100, 101].map(|growth| space.room(growth)), [Room::Ample, Room::Scarce]);
        space.free.store(400, Ordering::Relaxed);
        assert_eq!((space.room(0), space.space().reserve), (Room::Scarce, 2_000));
    }

    #[test]
    fn waiting_writes_take_room_also_after_a_measurement() {
        let space = DiskSpace::of(Path::new(""));
        space.set_reserve(800);
        space.free.store(2_000, Ordering::Relaxed);
        space.spend(1_000, || {
            space.measure();
            assert_eq!([200, 201].map(|growth| space.room(growth)), [Room::Ample, Room::Scarce]);
        });
        assert_eq!(space.free(), 2_000);
    }

    #[test]
    fn reserve_is_a_share_of_the_disk_within_bounds() {
        const MIB: u64 = 1024 * 1024;
        let shares = [0, 32 * MIB, 64 * MIB, 1024 * MIB, 1024 * 1024 * MIB].map(share_of);
        assert_eq!(shares, [0, 8 * MIB, 16 * MIB, 1024 * MIB / 20, 2048 * MIB]);
    }

    #[test]
    fn bytes_written_count_until_the_next_measurement() {
        let folder = tempfile::tempdir().expect("a folder");
        let space = DiskSpace::of(folder.path());
        let before = space.space();
        assert!(before.free > 0 && before.free < u64::MAX && before.used > 0);
        space.free.store(10_000, Ordering::Relaxed);
        space.set.store(8_000, Ordering::Relaxed);
        space.is_scarce.store(false, Ordering::Relaxed);
        assert_eq!(
            [1_999, 2_000, 2_001].map(|growth| space.room(growth)),
            [Room::Ample, Room::Ample, Room::Scarce]
        );
        space.wrote(2_001);
        assert_eq!(space.room(0), Room::Scarce);
        space.wrote(STEP_BYTES);
        assert_eq!(space.since.load(Ordering::Relaxed), 0, "it was measured");
    }
}
