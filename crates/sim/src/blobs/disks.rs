//! The files of shards on all hosts, in memory. A file without a sync does not outlast the power.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};

use fastrand::Rng;
use parking_lot::Mutex;
use slipring_blobs::{FileId, ShardFiles};

/// The bytes of each file, and whether it is synced.
type Files = BTreeMap<FileId, (Vec<u8>, bool)>;

pub(super) struct Disks(Vec<Mutex<Files>>);

/// The disk of one process. Its node names the host when it starts.
pub(super) struct Disk {
    pub(super) all: Arc<Disks>,
    pub(super) host: OnceLock<usize>,
}

impl Disks {
    pub(super) fn new(hosts: usize) -> Self {
        Self((0..hosts).map(|_| Mutex::default()).collect())
    }

    pub(super) fn hosts(&self) -> usize {
        self.0.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|files| files.lock().values().map(|file| file.0.len() as u64).sum::<u64>()).sum()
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
        access(&mut self.0.get(host).expect("each host has a disk").lock())
    }
}

impl Disk {
    fn with<R>(&self, access: impl FnOnce(&mut Files) -> Option<R>) -> io::Result<R> {
        self.all
            .with(*self.host.get().expect("the node has started"), access)
            .ok_or(io::ErrorKind::NotFound.into())
    }
}

impl ShardFiles for Disk {
    fn write(&self, file: FileId, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.with(|files| {
            let (stored, _) =
                if offset == 0 { files.entry(file).or_default() } else { files.get_mut(&file)? };
            let place = offset as usize..offset as usize + bytes.len();
            stored.resize(stored.len().max(place.end), 0);
            stored.get_mut(place).map(|place| place.copy_from_slice(bytes))
        })
    }

    fn sync(&self, file: FileId) -> io::Result<()> {
        self.with(|files| files.get_mut(&file).map(|file| file.1 = true))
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
        self.with(|files| files.remove(&file).map(drop))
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

    fn may_wait(&self) -> bool {
        false
    }
}
