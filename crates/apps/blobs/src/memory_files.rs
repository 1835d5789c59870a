//! The shards of a node without a folder.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use parking_lot::Mutex;

use crate::files::{FileId, ShardFiles};

/// Files that are lost when the process ends.
pub struct MemoryFiles {
    limit_bytes: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    files: BTreeMap<FileId, Vec<u8>>,
    used_bytes: u64,
}

impl MemoryFiles {
    /// An empty store for at most `limit_bytes` bytes; 0 for no limit.
    #[must_use]
    pub fn new(limit_bytes: u64) -> Self {
        Self { limit_bytes: if limit_bytes == 0 { u64::MAX } else { limit_bytes }, state: Mutex::default() }
    }
}

impl ShardFiles for MemoryFiles {
    fn write(&self, file: FileId, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let State { files, used_bytes } = &mut *self.state.lock();
        let length = match files.get(&file) {
            Some(content) => content.len() as u64,
            None if offset == 0 => 0,
            None => return Err(ErrorKind::NotFound.into()),
        };
        let growth = offset.saturating_add(bytes.len() as u64).saturating_sub(length);
        if growth > self.limit_bytes - *used_bytes {
            return Err(ErrorKind::StorageFull.into());
        }
        *used_bytes += growth;
        let mut content = io::Cursor::new(files.entry(file).or_default());
        content.set_position(offset);
        io::Write::write_all(&mut content, bytes)?;
        // An empty write beyond the end extends no file by itself.
        content.into_inner().resize((length + growth) as usize, 0);
        Ok(())
    }

    fn sync(&self, file: FileId) -> io::Result<()> {
        self.size(file).map(drop)
    }

    fn read(&self, file: FileId, offset: u64, bytes: usize, buffer: &mut Vec<u8>) -> io::Result<()> {
        let state = self.state.lock();
        let content = state.files.get(&file).ok_or(ErrorKind::NotFound)?;
        let rest = content.get(offset as usize..).unwrap_or_default();
        buffer.extend_from_slice(rest.get(..bytes).unwrap_or(rest));
        Ok(())
    }

    fn size(&self, file: FileId) -> io::Result<u64> {
        Ok(self.state.lock().files.get(&file).ok_or(ErrorKind::NotFound)?.len() as u64)
    }

    fn remove(&self, file: FileId) -> io::Result<()> {
        let mut state = self.state.lock();
        let content = state.files.remove(&file).ok_or(ErrorKind::NotFound)?;
        state.used_bytes -= content.len() as u64;
        Ok(())
    }

    fn list(&self, group: u8) -> io::Result<Vec<(FileId, u64)>> {
        let state = self.state.lock();
        let of_group = state.files.iter().filter(|(file, _)| file.group() == group);
        Ok(of_group.map(|(file, content)| (*file, content.len() as u64)).collect())
    }

    fn free(&self) -> u64 {
        self.limit_bytes - self.state.lock().used_bytes
    }

    fn may_wait(&self) -> bool {
        false
    }
}
