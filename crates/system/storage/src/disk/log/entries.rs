//! Reads of Raft entries from the files of the WAL, and their relocation out of mostly unused files.
//!
//! A quiet shard keeps its last entries for a long time. Without relocation, each of them could keep a whole segment.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use super::batch;
use super::folder::{Folder, Kind, LogFile, damaged};
use super::index::{Index, Location, Row};
use crate::seal::Seal;
use crate::{Error, RecordKey};

const OPEN_FILES_MAX: usize = 4;
/// A file counts for at least this many bytes, so that tiny files are merged too.
const FILE_BYTES_MIN: u64 = 64 * 1024;
const COPY_BUFFER_BYTES: usize = 256 * 1024;

/// The Raft entries of all shards.
pub(super) struct Entries {
    folder: Arc<Folder>,
    pub(super) index: Mutex<Index>,
    /// The files of the last reads.
    open_files: Mutex<VecDeque<Arc<LogFile>>>,
}

impl Entries {
    pub(super) fn new(folder: Arc<Folder>, index: Index) -> Self {
        Self { folder, index: Mutex::new(index), open_files: Mutex::default() }
    }

    /// Calls `with` and returns `true` if the index has the entry.
    pub(super) fn read(
        &self,
        at: RecordKey<'_>,
        seal: Option<&Seal>,
        with: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, Error> {
        let locate = || self.index.lock().get((at.bucket, at.position));
        while let Some(location) = locate() {
            let read = self.section(location);
            // Otherwise a flush may have reused the file during the read.
            if locate() != Some(location) {
                continue;
            }
            let section = read?;
            let clear = batch::open(&section, seal);
            let write = clear.as_deref().and_then(batch::writes).and_then(|mut writes| writes.pop());
            let Some(entry) = write.filter(|write| write.at == at).and_then(|write| write.record) else {
                let detail =
                    format!("the entry at byte {} of file {} is corrupt", location.offset, location.file);
                return Err(damaged(&self.folder.path, &detail));
            };
            with(entry);
            return Ok(true);
        }
        Ok(false)
    }

    fn section(&self, location: Location) -> Result<Vec<u8>, Error> {
        self.file(location.file)?.read(location.offset.into(), location.length.into())
    }

    fn file(&self, number: u64) -> Result<Arc<LogFile>, Error> {
        if let Some(file) = self.open_files.lock().iter().find(|file| file.name.number == number) {
            return Ok(Arc::clone(file));
        }
        let name = self.folder.names()?.into_iter().find(|name| name.number == number);
        let name = name.ok_or_else(|| damaged(&self.folder.path, &format!("its file {number} is gone")))?;
        let file = Arc::new(self.folder.open(name)?);
        let mut open_files = self.open_files.lock();
        open_files.truncate(OPEN_FILES_MAX - 1);
        open_files.push_front(Arc::clone(&file));
        Ok(file)
    }

    /// Closes all files, because a removed file keeps its space while it is open.
    pub(super) fn close_files(&self) {
        let _closed = std::mem::take(&mut *self.open_files.lock());
    }

    /// The files whose entries should move: those that are less than half used, the least used first, until the others waste at
    /// most `allowance` bytes. Their entries have at most `room` bytes.
    pub(super) fn sparse_files(
        &self,
        rows: &[Row],
        allowance: u64,
        mut room: u64,
    ) -> Result<BTreeSet<u64>, Error> {
        struct Usage {
            file: u64,
            used: u64,
            wasted: u64,
        }
        let mut used_bytes = BTreeMap::<u64, u64>::new();
        for row in rows {
            *used_bytes.entry(row.location.file).or_default() += u64::from(row.location.length);
        }
        let mut sparse = Vec::new();
        for name in self.folder.names()? {
            let Some(&used) = used_bytes.get(&name.number) else { continue };
            let wasted = self.folder.length_of(name).max(FILE_BYTES_MIN).saturating_sub(used);
            if wasted > used {
                sparse.push(Usage { file: name.number, used, wasted });
            }
        }
        sparse.sort_by_key(|usage| usage.used);
        let mut wasted: u64 = sparse.iter().map(|usage| usage.wasted).sum();
        let mut chosen = BTreeSet::new();
        for usage in sparse {
            if wasted <= allowance.max(FILE_BYTES_MIN) || usage.used > room {
                break;
            }
            wasted -= usage.wasted;
            room -= usage.used;
            chosen.insert(usage.file);
        }
        Ok(chosen)
    }

    /// Copies the entries of `files` into a new, synced file. Then updates `rows` and the index.
    pub(super) fn relocate(&self, rows: &mut [Row], files: &BTreeSet<u64>) -> Result<(), Error> {
        let mut moving: Vec<_> = rows.iter_mut().filter(|row| files.contains(&row.location.file)).collect();
        if moving.is_empty() {
            return Ok(());
        }
        moving.sort_by_key(|row| row.location.file);
        let mut copies = Vec::with_capacity(moving.len());
        self.folder.create(Kind::Entries, |target| {
            let mut written = 0;
            let mut buffer = Vec::new();
            for row in &moving {
                let start = buffer.len();
                match self.section(row.location) {
                    // An empty section is damaged too, and keeps no file.
                    Err(Error::Damaged { .. }) => {}
                    section => buffer.extend(section?),
                }
                copies.push(Location::new(target.name, written, start..buffer.len()));
                if buffer.len() >= COPY_BUFFER_BYTES {
                    target.write(written, &buffer)?;
                    written += buffer.len() as u64;
                    buffer.clear();
                }
            }
            target.write(written, &buffer)?;
            target.sync()
        })?;
        for (row, copy) in moving.into_iter().zip(copies) {
            let mut index = self.index.lock();
            // The entry may have been removed or replaced since the rows were taken.
            if index.get(row.place) == Some(row.location) {
                index.insert(row.place, copy);
            }
            row.location = copy;
        }
        Ok(())
    }
}
