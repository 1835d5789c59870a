//! The files of shards on all hosts, in memory. A file without a sync does not outlast the power.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};

use fastrand::Rng;
use parking_lot::Mutex;
use slipring_blobs::{FileId, ShardFiles};

/// The bytes of each file, and whether it is synced.
type Files = BTreeMap<FileId, (Vec<u8>, bool)>;

pub(super) struct Disks {
    files: Vec<Mutex<Files>>,
    faults: Mutex<BTreeMap<usize, Fault>>,
}

/// A fault of a whole disk. It loses no file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Unmounted,
    /// Only a failed write shows it.
    ReadOnly,
}

/// The disk of one process. Its node names the host when it starts.
pub(super) struct Disk {
    pub(super) all: Arc<Disks>,
    pub(super) host: OnceLock<usize>,
}

impl Disks {
    pub(super) fn new(hosts: usize) -> Self {
        Self { files: (0..hosts).map(|_| Mutex::default()).collect(), faults: Mutex::default() }
    }

    pub(super) fn impair(&self, host: usize, fault: Fault) {
        self.faults.lock().insert(host, fault);
    }

    pub(super) fn heal(&self) {
        self.faults.lock().clear();
    }

    pub(super) fn bytes_of(&self, host: usize) -> u64 {
        self.with(host, |files| files.values().map(|file| file.0.len() as u64).sum())
    }

    pub(super) fn hosts(&self) -> usize {
        self.files.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        (0..self.hosts()).map(|host| self.bytes_of(host)).sum()
    }

    /// A file without a sync is gone, or keeps its size and has zeros.
    pub(super) fn lose_power(&self, host: usize, rng: &mut Rng) {
        self.with(host, |files| {
            files.retain(|_, (bytes, is_synced)| {
                if !*is_synced {
                    bytes.fill(0);
                }
                *is_synced || rng.bool()
            });
        });
    }

    /// Flips a bit, cuts a file or removes one. Returns the name of the harm.
    pub(super) fn rot(&self, host: usize, rng: &mut Rng) -> Option<&'static str> {
        self.with(host, |files| {
            let file = *rng.choice(files.keys())?;
            let (bytes, _) = files.get_mut(&file).filter(|(bytes, _)| !bytes.is_empty())?;
            let at = rng.usize(..bytes.len());
            Some(match rng.u8(..6) {
                0 => files.remove(&file).map(|_| "shards removed")?,
                1 => {
                    bytes.truncate(at);
                    "shards cut"
                }
                _ => {
                    *bytes.get_mut(at)? ^= 1 << rng.u8(..8);
                    "bits flipped in shards"
                }
            })
        })
    }

    pub(super) fn wipe(&self, host: usize) {
        self.with(host, Files::clear);
    }

    fn with<R>(&self, host: usize, access: impl FnOnce(&mut Files) -> R) -> R {
        access(&mut self.files.get(host).expect("each host has a disk").lock())
    }
}

impl Disk {
    fn with<R>(&self, access: impl FnOnce(&mut Files) -> Option<R>) -> io::Result<R> {
        let result = match self.fault() {
            Some(Fault::Unmounted) => access(&mut Files::new()),
            _ => self.all.with(self.host(), access),
        };
        result.ok_or(io::ErrorKind::NotFound.into())
    }

    fn change(&self, change: impl FnOnce(&mut Files) -> Option<()>) -> io::Result<()> {
        match self.fault() {
            Some(Fault::ReadOnly) => Err(io::ErrorKind::ReadOnlyFilesystem.into()),
            _ => self.with(change),
        }
    }

    fn fault(&self) -> Option<Fault> {
        self.all.faults.lock().get(&self.host()).copied()
    }

    fn host(&self) -> usize {
        *self.host.get().expect("the node has started")
    }
}

impl ShardFiles for Disk {
    fn write(&self, file: FileId, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(|files| {
            let (stored, _) =
                if offset == 0 { files.entry(file).or_default() } else { files.get_mut(&file)? };
            let place = offset as usize..offset as usize + bytes.len();
            stored.resize(stored.len().max(place.end), 0);
            stored.get_mut(place).map(|place| place.copy_from_slice(bytes))
        })
    }

    fn sync(&self, file: FileId) -> io::Result<()> {
        self.change(|files| files.get_mut(&file).map(|file| file.1 = true))
    }

    fn read(&self, file: FileId, offset: u64, bytes: usize, buffer: &mut Vec<u8>) -> io::Result<()> {
        self.with(|files| {
            let rest = files.get(&file)?.0.get(offset as usize..).unwrap_or_default();
            buffer.extend_from_slice(rest.get(..bytes).unwrap_or(rest));
            Some(())
        })
    }

    fn size(&self, file: FileId) -> io::Result<u64> {
        self.with(|files| files.get(&file).map(|file| file.0.len() as u64))
    }

    fn remove(&self, file: FileId) -> io::Result<()> {
        self.change(|files| files.remove(&file).map(drop))
    }

    fn list(&self, group: u8) -> io::Result<Vec<(FileId, u64)>> {
        self.with(|files| {
            let within = files.iter().filter(|(file, _)| file.group() == group);
            Some(within.map(|(file, (bytes, _))| (*file, bytes.len() as u64)).collect())
        })
    }

    fn free(&self) -> u64 {
        u64::MAX
    }

    fn is_blank(&self) -> io::Result<bool> {
        match self.fault() {
            Some(Fault::Unmounted) => Err(io::Error::other("it is not mounted")),
            _ => self.with(|files| Some(files.is_empty())),
        }
    }

    fn may_wait(&self) -> bool {
        false
    }
}
