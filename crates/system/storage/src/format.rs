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
//! | 4 | as in 3, with the features of protocol 15 |

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::Error;
use crate::files::write;
pub use crate::format_numbers::FORMAT;
use crate::format_numbers::{FORMATS_OF_PROTOCOLS, NEWEST_FORMAT};

pub(crate) const FORMAT_FILE: &str = "format";
/// Later formats may add lines after the number.
const READ_BYTES_MAX: u64 = 64;

/// Checks that this release knows the format of a directory. Returns `false` if the directory names none: it is new, or its
/// release wrote no such file.
///
/// # Errors
/// [`Error::NewerFormat`], [`Error::UnknownFormat`], [`Error::Io`].
pub fn check(directory: &Path) -> Result<bool, Error> {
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
///
/// # Errors
/// Those of [`check`].
pub fn note(directory: &Path) -> Result<(), Error> {
    raise(directory, FORMAT)
}

/// The format of an open directory.
pub(crate) struct FormatFile {
    directory: PathBuf,
    /// A format that the file is known to have reached.
    reached: Mutex<u32>,
}

impl FormatFile {
    pub(crate) fn of(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), reached: Mutex::new(FORMAT) }
    }

    /// Makes releases without this protocol version refuse the directory.
    pub(crate) fn raise_for(&self, protocol: u8) -> Result<(), Error> {
        let mut reached = self.reached.lock();
        for (first, format) in FORMATS_OF_PROTOCOLS.into_iter().rev() {
            if protocol >= first && *reached < format {
                raise(&self.directory, format)?;
                *reached = format;
            }
        }
        Ok(())
    }
}

fn raise(directory: &Path, format: u32) -> Result<(), Error> {
    if read(directory)? >= Some(format) {
        return Ok(());
    }
    write(&directory.join(FORMAT_FILE), format!("{format}\n").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_file_is_read_however_it_was_saved() {
        let folder = tempfile::tempdir().expect("a folder");
        let check = |text: &str| {
            std::fs::write(folder.path().join("format"), text).expect("written");
            check(folder.path())
        };
        let known = ["1", "2", "3", "4", "1\r\n", "\u{feff}1\n", "\n 1 \n"];
        assert!(known.into_iter().all(|text| check(text) == Ok(true)));
        assert!(matches!(check("5\nmore"), Err(Error::NewerFormat { format: 5, .. })));
        assert!(
            ["", "0", "one"].into_iter().all(|text| matches!(check(text), Err(Error::UnknownFormat { .. })))
        );
    }

    #[test]
    fn format_follows_the_protocol_version_and_never_falls() {
        let folder = tempfile::tempdir().expect("a folder");
        note(folder.path()).expect("written");
        for (protocol, format) in [(13, 2), (14, 3), (15, 4), (14, 4)] {
            FormatFile::of(folder.path()).raise_for(protocol).expect("written");
            assert_eq!(read(folder.path()), Ok(Some(format)));
        }
    }
}
