//! Commands as a server logs them, in an append-only file or for a replica.
//!
//! The parser of the Redis port refuses a command that is too large for a node. This reader must continue after such a command.

use std::io::{self, BufRead, Read};

use bytes::Bytes;

use crate::text::number;

/// The most memory of the words of one command.
const COMMAND_BYTES_MAX: u64 = 160 << 20;
/// The cost of a word besides its bytes.
const WORD_BYTES: u64 = 64;
/// The most bytes of a line with a length or a comment.
const LINE_BYTES_MAX: u64 = 1024;
/// No server accepts a longer word or more words, so such a length is damage.
const LENGTH_MAX: u64 = u32::MAX as u64;

/// The name of a command and its arguments.
pub type Command = Vec<Bytes>;

/// A command of a log.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Logged {
    /// The words. There are none in a comment or an empty line.
    pub words: Command,
    /// Whether the last words are missing, because they need too much memory.
    pub is_too_large: bool,
    /// The bytes in the log.
    pub length: u64,
}

/// A command with a copy of these words.
pub fn command<const WORDS: usize>(words: [&dyn AsRef<[u8]>; WORDS]) -> Command {
    words.iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect()
}

/// The name of a command in small letters.
pub(crate) fn name_of(words: &[Bytes]) -> String {
    let name = words.first().map_or(&[][..], |name| name.get(..32).unwrap_or(name));
    name.escape_ascii().to_string().to_ascii_lowercase()
}

/// Reads the next command. Returns `None` if the input ends before it.
///
/// # Errors
/// `UnexpectedEof` if the input ends within the command, and `InvalidData` for other bytes than a command.
pub fn read_command(input: &mut dyn BufRead) -> io::Result<Option<Logged>> {
    let mut logged = Logged::default();
    match input.fill_buf()?.first() {
        None => return Ok(None),
        Some(b'*') => {}
        Some(b'#' | b'\n') => return line(input, &mut logged).map(|_| Some(logged)),
        Some(_) => return Err(malformed("a command does not begin with *")),
    }
    let mut cost = 0u64;
    for _ in 0..length(input, b'*', &mut logged)? {
        let bytes = length(input, b'$', &mut logged)?;
        cost = cost.saturating_add(bytes + WORD_BYTES);
        logged.is_too_large = cost > COMMAND_BYTES_MAX;
        if logged.is_too_large {
            io::copy(&mut input.take(bytes), &mut io::sink())?;
        } else {
            let mut word = Vec::with_capacity(bytes.min(LINE_BYTES_MAX) as usize);
            input.take(bytes).read_to_end(&mut word)?;
            logged.words.push(word.into());
        }
        let mut end = [0; 2];
        input.read_exact(&mut end)?;
        if end != *b"\r\n" {
            return Err(malformed("a word does not have its announced length"));
        }
        logged.length += bytes + 2;
    }
    Ok(Some(logged))
}

fn line(input: &mut dyn BufRead, logged: &mut Logged) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    let length = input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
    logged.length += length;
    match line.last() {
        Some(b'\n') => Ok(line),
        _ if length < LINE_BYTES_MAX => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Err(malformed("a line is too long")),
    }
}

fn length(input: &mut dyn BufRead, mark: u8, logged: &mut Logged) -> io::Result<u64> {
    let line = line(input, logged)?;
    match line.strip_prefix(&[mark]).and_then(|rest| number(rest.strip_suffix(b"\r\n")?)) {
        Some(length @ ..=LENGTH_MAX) => Ok(length),
        Some(length) => Err(malformed(&format!("a command has the impossible length {length}"))),
        None => Err(malformed("a length is damaged")),
    }
}

pub(crate) fn malformed(cause: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}
