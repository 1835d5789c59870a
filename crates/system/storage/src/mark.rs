//! The mark: the progress of the disk engine, in a file next to its log.
//!
//! A log without its last batches looks like a whole one. So the engine regularly writes the number of its last
//! batch into this file. If the engine opens with a lower number, it has lost the batches between. A power
//! failure or a failed volume may take writes that were not synced. So once the file system has been mounted again, the mark
//! proves only the synced number.
//!
//! The mark also names the *busy* buckets: only those can have acknowledged Raft entries after its synced batch.
//!
//! Invariant: two slots are written alternately, so a torn write damages only the newest entry.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, StatxFlags};
use slipring_model::BucketId;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::Error;
use crate::files::sync_entries;

const SLOT_BYTES: u64 = 4096;
/// Identifies the format; its last byte is the version.
const MAGIC: [u8; 8] = *b"slipmrk2";
/// Only format 2 counts torn tails.
const MAGIC_WITH_TORN_TAILS: [u8; 8] = *b"slipmrk3";
/// The sets of buckets follow here, with a checksum of their own. The marks of early releases lack them.
const BUCKETS_OFFSET: usize = 56;

/// A set of buckets. Numbers that differ by a multiple of 64 share a bit, so it may contain more buckets than were added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BucketSet(u64);

impl BucketSet {
    pub(crate) const EMPTY: Self = Self(0);
    const ALL: Self = Self(u64::MAX);

    pub(crate) fn of(bucket: BucketId) -> Self {
        Self(1 << (bucket.0 % u64::BITS))
    }

    pub(crate) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(crate) fn includes(self, other: Self) -> bool {
        self.union(other) == self
    }
}

/// The file and the newest entry in it.
#[derive(Debug)]
pub struct Mark {
    path: PathBuf,
    file: File,
    /// The id of the current mount. If the system reports none, this is 0, and no two mounts count as the same.
    mount: u64,
    newest: Entry,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Entry {
    /// Increases with every entry, so the higher one is the newer.
    generation: u64,
    /// Batches that the operating system had received.
    reached: u64,
    /// Batches that were synced.
    synced: u64,
    /// The mount during which the entry was written.
    mount: u64,
    torn_tails: u64,
    /// Only these buckets can have acknowledged Raft entries after the batch `synced`.
    busy: BucketSet,
    /// The buckets that were busy at the last torn tail.
    torn: BucketSet,
}

impl Entry {
    fn encode(self) -> Vec<u8> {
        let has_torn_tails = self.torn_tails > 0;
        let mut bytes = if has_torn_tails { MAGIC_WITH_TORN_TAILS } else { MAGIC }.to_vec();
        bytes.extend(
            [self.generation, self.reached, self.synced, self.mount].map(u64::to_le_bytes).as_flattened(),
        );
        if has_torn_tails {
            bytes.extend(self.torn_tails.to_le_bytes());
        }
        bytes.extend(xxh3_64(&bytes).to_le_bytes());
        bytes
    }

    fn encode_with_buckets(self) -> Vec<u8> {
        let mut bytes = self.encode();
        bytes.resize(BUCKETS_OFFSET, 0);
        bytes.extend([self.busy.0, self.torn.0].map(u64::to_le_bytes).as_flattened());
        bytes.extend(xxh3_64(&bytes).to_le_bytes());
        bytes
    }
}

impl Mark {
    /// Creates a mark of 0, which is on disk when this returns.
    ///
    /// # Errors
    /// Any disk error.
    pub fn create(path: &Path) -> Result<Self, Error> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(0o600);
        let file = options.open(path).map_err(|error| Error::io(path, &error))?;
        let mut mark = Self { path: path.to_owned(), mount: mount_of(&file), file, newest: Entry::default() };
        mark.synced(0)?;
        sync_entries(path.parent().unwrap_or(Path::new(".")))?;
        Ok(mark)
    }

    /// Opens the mark.
    ///
    /// # Errors
    /// [`Error::Damaged`] if it is missing or both slots are unreadable.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let damaged =
            |detail: &str| Error::Damaged { place: path.display().to_string(), detail: detail.to_owned() };
        let file =
            OpenOptions::new().read(true).write(true).open(path).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => damaged("it is gone"),
                _ => Error::io(path, &error),
            })?;
        let mut newest = None;
        let mut has_lost_slot = false;
        for slot in 0..2 {
            let entry = read_slot(&file, slot).map_err(|error| Error::io(path, &error))?;
            has_lost_slot |= entry.is_none();
            newest = newest.into_iter().chain(entry).max_by_key(|entry| entry.generation);
        }
        let mut newest = newest.ok_or_else(|| damaged("neither of its two slots can be read"))?;
        if has_lost_slot {
            // That slot may have been the newer one, and may have named more buckets.
            newest.busy = BucketSet::ALL;
        }
        Ok(Self { path: path.to_owned(), mount: mount_of(&file), file, newest })
    }

    /// The number of batches that the store must contain.
    #[must_use]
    pub fn floor(&self) -> u64 {
        if self.is_of_this_mount() { self.newest.reached } else { self.newest.synced }
    }

    /// The number of batches that were synced.
    pub(crate) fn last_synced(&self) -> u64 {
        self.newest.synced
    }

    /// Whether the file system has stayed mounted since the last entry, so that its cache has kept all unsynced data.
    #[must_use]
    pub fn is_of_this_mount(&self) -> bool {
        self.mount != 0 && self.newest.mount == self.mount
    }

    /// Acts as if the file system had been mounted `count` times since the last entry.
    #[cfg(test)]
    pub(crate) fn pass_mounts(&mut self, count: u64) {
        self.mount = self.newest.mount.wrapping_add(count);
    }

    /// Accepts the loss of unsynced batches: the store continues from `batches`.
    pub(crate) fn resume(&mut self, batches: u64) {
        self.newest.reached = batches;
    }

    /// Records that the operating system has this many batches. When this returns, it has the entry too.
    pub(crate) fn reached(&mut self, batches: u64) -> Result<(), Error> {
        self.write(Entry { reached: batches.max(self.newest.reached), mount: self.mount, ..self.newest })
    }

    /// Records that this many batches are synced. When this returns, the entry is synced too.
    pub(crate) fn synced(&mut self, batches: u64) -> Result<(), Error> {
        self.synced_with_busy(batches, self.newest.busy)
    }

    /// As [`Self::synced`]. The caller promises to acknowledge later Raft entries only for the `busy` buckets, until the next call.
    pub(crate) fn synced_with_busy(&mut self, batches: u64, busy: BucketSet) -> Result<(), Error> {
        let newest = Entry { busy, ..self.newest };
        let reached = batches.max(newest.reached);
        self.write(Entry { reached, synced: batches.max(newest.synced), mount: self.mount, ..newest })?;
        self.sync()
    }

    /// See [`crate::Engine::torn_tails`].
    pub(crate) fn torn_tails(&self) -> u64 {
        self.newest.torn_tails
    }

    /// The buckets that can have lost acknowledged Raft entries in the last torn tail.
    pub(crate) fn torn_buckets(&self) -> BucketSet {
        self.newest.torn
    }

    pub(crate) fn count_torn_tail(&mut self) {
        self.newest.torn_tails += 1;
        self.newest.torn = self.newest.busy;
    }

    /// As [`Self::count_torn_tail`], for a tail of any length.
    pub(crate) fn count_torn_tail_of_all_buckets(&mut self) {
        self.newest.torn_tails += 1;
        self.newest.torn = BucketSet::ALL;
    }

    /// Syncs that count. The entry keeps its mount, because the log still shows the power failure.
    pub(crate) fn save_torn_tails(&mut self) -> Result<(), Error> {
        self.write(self.newest)?;
        self.sync()
    }

    fn sync(&self) -> Result<(), Error> {
        self.file.sync_data().map_err(|error| Error::io(&self.path, &error))
    }

    fn write(&mut self, entry: Entry) -> Result<(), Error> {
        let entry = Entry { generation: self.newest.generation + 1, ..entry };
        let mut slot = entry.encode_with_buckets();
        slot.resize(SLOT_BYTES as usize, 0);
        let at = entry.generation % 2 * SLOT_BYTES;
        self.file.write_all_at(&slot, at).map_err(|error| Error::io(&self.path, &error))?;
        self.newest = entry;
        Ok(())
    }
}

/// The entry in a slot; `None` if the slot is empty or torn.
fn read_slot(file: &File, slot: u64) -> io::Result<Option<Entry>> {
    let mut words = [[0; 8]; 10];
    match file.read_exact_at(words.as_flattened_mut(), slot * SLOT_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        result => result?,
    }
    let [magic, generation, reached, synced, mount, fifth, _, busy, torn, _] = words.map(u64::from_le_bytes);
    let torn_tails = if magic.to_le_bytes() == MAGIC_WITH_TORN_TAILS { fifth } else { 0 };
    let entry = Entry {
        generation,
        reached,
        synced,
        mount,
        torn_tails,
        busy: BucketSet(busy),
        torn: BucketSet(torn),
    };
    if words.as_flattened().starts_with(&entry.encode_with_buckets()) {
        return Ok(Some(entry));
    }
    // Without readable sets, no bucket is known to be idle.
    let entry = Entry { busy: BucketSet::ALL, torn: BucketSet::ALL, ..entry };
    Ok(words.as_flattened().starts_with(&entry.encode()).then_some(entry))
}

/// An id of the mount with this file that no other mount has, also after a reboot. It is 0 before Linux 6.8, which reuses its ids.
///
/// A new container has a new mount too. It then merely accepts what a power failure could explain.
fn mount_of(file: &File) -> u64 {
    const UNIQUE_MOUNT_ID: StatxFlags = StatxFlags::from_bits_retain(0x4000);
    let status = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, UNIQUE_MOUNT_ID).ok();
    let status = status.filter(|status| status.stx_mask & UNIQUE_MOUNT_ID.bits() != 0);
    let boot = std::fs::read("/proc/sys/kernel/random/boot_id").ok();
    status.zip(boot).map_or(0, |(status, boot)| xxh3_64_with_seed(&boot, status.stx_mnt_id).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark() -> (tempfile::TempDir, Mark) {
        let dir = tempfile::tempdir().expect("a directory");
        let mark = Mark::create(&dir.path().join("mark")).expect("new");
        (dir, mark)
    }

    #[test]
    fn torn_slot_gives_the_previous_entry() {
        let (_dir, mut mark) = mark();
        mark.synced(4).expect("written");
        mark.synced(5).expect("written");
        assert_eq!(Mark::open(&mark.path).expect("kept").floor(), 5);
        let newest = mark.newest.generation % 2 * SLOT_BYTES;
        mark.file.write_all_at(b"torn", newest + 12).expect("written");
        assert_eq!(Mark::open(&mark.path).expect("the other slot").floor(), 4);
        mark.file.write_all_at(b"torn", SLOT_BYTES - newest + 12).expect("written");
        assert!(matches!(Mark::open(&mark.path), Err(Error::Damaged { .. })));
    }

    #[test]
    fn mark_requires_only_synced_batches_on_another_mount() {
        let (_dir, mut mark) = mark();
        mark.mount = 7;
        mark.synced(10).expect("written");
        mark.reached(15).expect("written");
        let mut next = Mark::open(&mark.path).expect("kept");
        for (mount, floor) in [(7, 15), (8, 10), (0, 10)] {
            next.mount = mount;
            assert_eq!(next.floor(), floor);
        }
        // The store kept 12 of them. The count continues from there, and the loss is not reported twice.
        next.mount = 8;
        next.resume(12);
        next.reached(13).expect("written");
        let mut last = Mark::open(&mark.path).expect("kept");
        last.mount = 8;
        assert_eq!(last.floor(), 13);
    }

    #[test]
    fn all_buckets_are_busy_unless_the_newest_slot_names_them() {
        let busy = BucketSet::of(BucketId(3));
        let torn_after = |place: u64, bytes: &[u8]| {
            let (_dir, mut mark) = mark();
            mark.synced_with_busy(1, busy).expect("written");
            let newest = mark.newest.generation % 2 * SLOT_BYTES;
            mark.file.write_all_at(bytes, newest + place).expect("written");
            let mut next = Mark::open(&mark.path).expect("kept");
            next.count_torn_tail();
            (next.last_synced(), next.torn_buckets())
        };
        assert_eq!(torn_after(0, &[]), (1, busy));
        assert_eq!(torn_after(BUCKETS_OFFSET as u64, &[0; 24]), (1, BucketSet::ALL), "a mark without sets");
        assert_eq!(torn_after(BUCKETS_OFFSET as u64, &[0]), (1, BucketSet::ALL), "a damaged set");
        assert_eq!(torn_after(12, b"torn"), (0, BucketSet::ALL), "a damaged slot");
    }

    #[test]
    fn missing_mark_is_damage() {
        let (dir, mark) = mark();
        drop(mark);
        std::fs::remove_file(dir.path().join("mark")).expect("removed");
        assert!(matches!(Mark::open(&dir.path().join("mark")), Err(Error::Damaged { .. })));
    }
}
