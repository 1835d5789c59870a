//! Reads a file that an operator names, with a limit of its size.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The content of a file, which may also be a pipe.
///
/// # Errors
/// The file cannot be read, or has more than `bytes_max` bytes.
pub fn read_small(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    limited(File::open(path)?, bytes_max)
}

fn limited(input: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        let message = format!("it has more than {bytes_max} bytes; check that it is the right file");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// As [`read_small`], for text in any usual encoding. Its lines end in `\n`.
///
/// # Errors
/// Those of [`read_small`]; the content is no text.
pub fn read_small_text(path: &Path, bytes_max: usize) -> io::Result<String> {
    decoded(&read_small(path, bytes_max)?)
}

/// As [`read_small_text`], for the standard input.
///
/// # Errors
/// Those of [`read_small_text`].
pub fn read_small_input(bytes_max: usize) -> io::Result<String> {
    decoded(&limited(io::stdin(), bytes_max)?)
}

fn decoded(bytes: &[u8]) -> io::Result<String> {
    slipring_input::text::read(bytes)
        .map_err(|problem| io::Error::new(io::ErrorKind::InvalidData, format!("it {problem}")))
}
