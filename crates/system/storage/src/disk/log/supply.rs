//! The supply of segments. They are written ahead or reused, so that a sync changes no metadata of the file system.
//!
//! Invariant: a file gets the name of a segment only after its first end marker is on disk.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::Arc;

use super::folder::{Folder, Kind, LogFile, Name};
use super::frame::end_marker;
use crate::Error;

pub(super) const SEGMENT_BYTES_MIN: u64 = 64 * 1024;
/// A segment has this many times the bytes that were written to the last one when it was ordered.
const GROWTH: u64 = 8;
/// Zeros are written page by page. Larger writes get larger pages in the system's cache, which make each sync dearer.
const PAGE: [u8; 4096] = [0; 4096];
/// Commits queue behind a sync of zeros, so it must be short. Still, the zeros must advance faster than the commits.
const ZEROS_PER_SYNC: u64 = 256 * 1024;

/// The recent use of the WAL.
#[derive(Clone, Copy, Default)]
pub(super) struct Demand {
    pub(super) bytes: u64,
    pub(super) is_synced_often: bool,
}

/// An empty file whose name is on disk.
pub(super) struct Prepared {
    pub(super) file: LogFile,
    pub(super) capacity: u64,
}

pub(super) struct Supply {
    pub(super) folder: Arc<Folder>,
    pub(super) segment_bytes_max: u64,
    /// Segments that nothing needs any more.
    pub(super) spares: Vec<Name>,
}

impl Supply {
    /// Prepares the next file. Unless the disk `has_room`, it takes no new space in advance.
    pub(super) fn prepare(&mut self, demand: Demand, has_room: bool) -> Result<Prepared, Error> {
        let folder = &self.folder;
        let mut capacity = (demand.bytes * GROWTH).max(SEGMENT_BYTES_MIN).min(self.segment_bytes_max);
        let file = if let Some(spare) = self.spares.pop() {
            let file = folder.open(spare)?;
            // A write to a part of a page would have to read it, if the system no longer caches it.
            capacity = io::copy(&mut &file.file, &mut io::sink()).map_err(|error| file.failure(&error))?;
            file
        } else {
            let zeros = if demand.is_synced_often && has_room { capacity } else { 0 };
            folder.create(Kind::Spare, |file| write_zeros(file, zeros))?
        };
        let name = folder.new_name(Kind::Segment { salt: RandomState::new().hash_one(0) as u32 });
        let marked = file.write(0, &end_marker(name, 0)).and_then(|()| file.sync());
        marked.inspect_err(|_| drop(folder.remove(file.name)))?;
        let file = folder.rename(file, name)?;
        folder.sync()?;
        Ok(Prepared { file, capacity })
    }

    /// Takes all files that nothing needs. Keeps segments of about the full size, up to `bytes_max`, and removes the others.
    pub(super) fn recycle(&mut self, unused: Vec<Name>, mut bytes_max: u64) -> Result<(), Error> {
        self.spares.clear();
        let usable = self.segment_bytes_max / 2..=self.segment_bytes_max * 2;
        for name in unused {
            let length = self.folder.length_of(name);
            if name.is_segment() && usable.contains(&length) && length <= bytes_max {
                bytes_max -= length;
                self.spares.push(name);
            } else {
                self.folder.remove(name)?;
            }
        }
        Ok(())
    }
}

fn write_zeros(file: &LogFile, length: u64) -> Result<(), Error> {
    for offset in (0..length).step_by(PAGE.len()) {
        if offset > 0 && offset.is_multiple_of(ZEROS_PER_SYNC) {
            file.sync()?;
        }
        file.write(offset, &PAGE)?;
    }
    Ok(())
}
