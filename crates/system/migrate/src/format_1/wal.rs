//! The WAL of format 1: numbered files that end with their last batch.
//!
//! A frame has the length of its body (4 bytes), the number of its batch (8), the checksum of the body (8), the checksum of these
//! (4), and the body. Numbers are little-endian.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use slipring_storage::Error;
use slipring_storage::raw::{Fields, Mark, damaged, sync_entries};
use xxhash_rust::xxh3::xxh3_64;

use crate::files::remove;

const HEADER_BYTES: usize = 24;
const BUFFER_BYTES: usize = 256 * 1024;

/// The receiver of the number and the body of each batch.
type Receiver<'r> = &'r mut dyn FnMut(u64, &[u8]) -> Result<(), Error>;

/// The files of format 1 in the folder of a WAL.
pub(super) struct OldWal {
    folder: PathBuf,
    /// In ascending order.
    numbers: Vec<u64>,
    /// Whether a later release has continued the WAL in segments.
    is_continued: bool,
}

/// The whole batches that the tables lack.
pub(super) struct Unflushed {
    /// The number of the last one, or that of the last flushed batch.
    pub(super) last: u64,
    pub(super) bytes: u64,
}

/// The place at which a replay has stopped.
struct Stop {
    file: u64,
    offset: u64,
    end: End,
}

/// What follows the last whole frame of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Clean,
    /// A frame that is longer than the rest of the file.
    Unfinished,
    Corrupt,
    /// A batch without its predecessor.
    Gap,
}

struct Header {
    body_bytes: u32,
    number: u64,
    body_sum: u64,
}

impl Header {
    fn decode(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        let (checked, sum) = bytes.split_last_chunk()?;
        if u32::from_le_bytes(*sum) != xxh3_64(checked) as u32 {
            return None;
        }
        let mut fields = Fields(checked);
        Some(Self { body_bytes: fields.u32()?, number: fields.u64()?, body_sum: fields.u64()? })
    }
}

impl OldWal {
    pub(super) fn find(folder: PathBuf) -> Result<Self, Error> {
        let mut wal = Self { folder, numbers: Vec::new(), is_continued: false };
        let entries = match std::fs::read_dir(&wal.folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(wal),
            entries => entries.map_err(|error| Error::io(&wal.folder, &error))?,
        };
        for entry in entries {
            let name = entry.map_err(|error| Error::io(&wal.folder, &error))?.file_name();
            let name = name.to_string_lossy();
            wal.is_continued |= name.ends_with(".seg");
            wal.numbers.extend(name.strip_suffix(".log").and_then(|number| number.parse::<u64>().ok()));
        }
        wal.numbers.sort_unstable();
        Ok(wal)
    }

    /// Reads all batches after the batch `flushed`, and tells the torn end of a crash from damage.
    ///
    /// # Errors
    /// [`Error::Damaged`] if a batch is corrupt or missing, and no crash explains that.
    pub(super) fn check(&self, flushed: u64, mark: &Mark) -> Result<Unflushed, Error> {
        let mut unflushed = Unflushed { last: flushed, bytes: 0 };
        let stop = self.read(flushed, &mut |number, body| {
            unflushed.last = number;
            unflushed.bytes += body.len() as u64;
            Ok(())
        })?;
        // A later release has cut off any torn end before it began a segment.
        if let Some(stop) = stop.filter(|stop| stop.end != End::Clean && self.is_continued) {
            return Err(self.damage_at(&stop));
        }
        // The mark of a continued WAL counts its segments too, so the engine compares it.
        let required = if self.is_continued { 0 } else { mark.floor() };
        if unflushed.last < required {
            return Err(self.lost(required - unflushed.last));
        }
        Ok(unflushed)
    }

    /// Passes each whole batch after the batch `flushed` to `with`.
    pub(super) fn replay(&self, flushed: u64, with: Receiver<'_>) -> Result<(), Error> {
        self.read(flushed, with).map(drop)
    }

    /// Removes all files for good, because the numbers of dropped batches are used again.
    pub(super) fn remove(&self) -> Result<(), Error> {
        // The newest goes first, so that an interruption leaves no gap.
        for number in self.numbers.iter().rev() {
            remove(&self.path_of(*number))?;
            sync_entries(&self.folder)?;
        }
        Ok(())
    }

    /// Returns `None` if there is no file.
    fn read(&self, mut last: u64, with: Receiver<'_>) -> Result<Option<Stop>, Error> {
        let mut stop: Option<Stop> = None;
        for &file in &self.numbers {
            // A file is not synced before its flush. Its broken end does no harm if the tables have what it lacks.
            let is_broken = stop.as_ref().is_some_and(|stop| stop.end != End::Clean);
            if is_broken && self.first_batch(file)?.is_none_or(|first| first > last + 1) {
                continue;
            }
            let (offset, end) = read_file(&self.path_of(file), &mut last, with)?;
            stop = Some(Stop { file, offset, end });
        }
        Ok(stop)
    }

    /// The number in the first header of a file, if that is whole.
    fn first_batch(&self, file: u64) -> Result<Option<u64>, Error> {
        let path = self.path_of(file);
        let mut bytes = [0; HEADER_BYTES];
        match File::open(&path).and_then(|mut file| file.read_exact(&mut bytes)) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(Error::io(&path, &error)),
            Ok(()) => Ok(Header::decode(&bytes).map(|header| header.number)),
        }
    }

    fn damage_at(&self, stop: &Stop) -> Error {
        match stop.end {
            End::Gap if stop.offset == 0 => damaged(&self.path_of(stop.file.saturating_sub(1)), "it is gone"),
            End::Gap => self.lost(1),
            _ => damaged(&self.path_of(stop.file), &format!("the batch at byte {} is corrupt", stop.offset)),
        }
    }

    fn lost(&self, batches: u64) -> Error {
        damaged(&self.folder, &format!("it has lost its last writes, {batches} batches or more"))
    }

    fn path_of(&self, file: u64) -> PathBuf {
        self.folder.join(format!("{file:016}.log"))
    }
}

/// Passes the batches after `last` to `with`, and advances `last`. Returns the end of the last whole frame, and what follows it.
fn read_file(path: &Path, last: &mut u64, with: Receiver<'_>) -> Result<(u64, End), Error> {
    let failed = |error: io::Error| Error::io(path, &error);
    let file = File::open(path).map_err(failed)?;
    let length = file.metadata().map_err(failed)?.len();
    let mut input = BufReader::with_capacity(BUFFER_BYTES, file);
    let mut offset = 0;
    let mut body = Vec::new();
    while offset < length {
        let Some(left) = (length - offset).checked_sub(HEADER_BYTES as u64) else {
            return Ok((offset, End::Unfinished));
        };
        let mut bytes = [0; HEADER_BYTES];
        input.read_exact(&mut bytes).map_err(failed)?;
        let header = match Header::decode(&bytes) {
            None => return Ok((offset, End::Corrupt)),
            Some(header) if header.number > *last + 1 => return Ok((offset, End::Gap)),
            Some(header) if u64::from(header.body_bytes) > left => return Ok((offset, End::Unfinished)),
            Some(header) => header,
        };
        body.resize(header.body_bytes as usize, 0);
        input.read_exact(&mut body).map_err(failed)?;
        if xxh3_64(&body) != header.body_sum {
            return Ok((offset, End::Corrupt));
        }
        if header.number > *last {
            with(header.number, &body)?;
            *last = header.number;
        }
        offset += (HEADER_BYTES + body.len()) as u64;
    }
    Ok((offset, End::Clean))
}
