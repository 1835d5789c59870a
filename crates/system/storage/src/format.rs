//! The format of a data directory, as a number in a file of its own.
//!
//! Formats only grow. A release opens every earlier format, and refuses a later one before it changes a byte.
//!
//! | format | records |
//! |---|---|
//! | 0 | in the store and its journal; a key is the name of its record |
//! | 1 | in a log and the store; names of records are escaped, and `data/owner` names their node |
//! | 2 | as in 1, but the log has reused segments, which alone hold Raft entries; a small key may be one packed record |
//! | 3 | as in 2, but records and the layout may have the features of protocol 14 |

use std::io::{self, Read as _};
use std::path::Path;

use crate::Error;
use crate::files::write;
pub use crate::format_numbers::FORMAT;
use crate::format_numbers::NEWEST_FORMAT;

pub(crate) const FORMAT_FILE: &str = "format";
/// Later formats may add lines after the number.
const READ_BYTES_MAX: u64 = 64;

/// Checks that this release knows the format of a directory. Returns `false` if the directory names none: it is new, or its
/// release wrote no such file.
pub(crate) fn check(directory: &Path) -> Result<bool, Error> {
    Ok(read(directory)?.is_some())
}

fn read(directory: &Path) -> Result<Option<u32>, Error> {
    let (path, mut bytes) = (directory.join(FORMAT_FILE), Vec::new());
    match std::fs::File::open(&path).and_then(|file| file.take(READ_BYTES_MAX).read_to_end(&mut bytes)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        read => read.map_err(|error| Error::io(&path, &error))?,
    };
    let text = String::from_utf8_lossy(&bytes);
    match text.trim_start_matches('\u{feff}').split_whitespace().next().map(str::parse) {
        Some(Ok(format @ 1..=NEWEST_FORMAT)) => Ok(Some(format)),
        Some(Ok(format)) if format > NEWEST_FORMAT => {
            Err(Error::NewerFormat { place: directory.display().to_string(), format })
        }
        _ => Err(Error::UnknownFormat { place: path.display().to_string() }),
    }
}

/// Raises the format of a directory to [`FORMAT`].
pub(crate) fn note(directory: &Path) -> Result<(), Error> {
    raise(directory, FORMAT)
}

/// Makes earlier releases refuse a directory.
pub(crate) fn note_newest(directory: &Path) -> Result<(), Error> {
    raise(directory, NEWEST_FORMAT)
}

fn raise(directory: &Path, format: u32) -> Result<(), Error> {
    if read(directory)? >= Some(format) {
        return Ok(());
    }
    write(&directory.join(FORMAT_FILE), format!("{format}\n").as_bytes())
}
