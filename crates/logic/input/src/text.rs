//! Text, as editors and shells save it: UTF-8, or the encoding that its byte order mark names, with any line ends.
//!
//! Invariant: no encoding is guessed, and no text contains a zero byte. UTF-16 without a mark is often valid UTF-8, so it
//! would otherwise pass for another text.

use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

use crate::Problem;

const NOT_TEXT: Problem = "is not text in UTF-8 or UTF-16; save it as UTF-8";
const ZERO_BYTE: Problem =
    "has a zero byte, so it is probably UTF-16 without a byte order mark; save it as UTF-8";

/// The text of a file, with `\n` at the ends of its lines.
///
/// # Errors
/// Those of [`to_utf8`]; the bytes have another encoding.
pub fn read(bytes: &[u8]) -> Result<String, Problem> {
    let text = String::from_utf8(to_utf8(bytes)?.into_owned()).map_err(|_| NOT_TEXT)?;
    Ok(if text.contains('\n') { text.replace("\r\n", "\n") } else { text.replace('\r', "\n") })
}

/// Removes a byte order mark, and converts UTF-16. Other bytes stay as they are, and may be invalid in UTF-8.
///
/// # Errors
/// The text has a zero byte, or is invalid in UTF-16 although it has that mark.
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, [u8]>, Problem> {
    let (encoding, mark_bytes) = encoding_of(bytes);
    let (_, bytes) = bytes.split_at(mark_bytes);
    let text = if encoding == UTF_8 {
        Cow::Borrowed(bytes)
    } else {
        let text = encoding.decode_without_bom_handling_and_without_replacement(bytes).ok_or(NOT_TEXT)?;
        Cow::Owned(text.into_owned().into_bytes())
    };
    if text.contains(&0) { Err(ZERO_BYTE) } else { Ok(text) }
}

/// As [`to_utf8`], for an input that is large or stays open. A read fails with `InvalidData` where that function fails.
///
/// # Errors
/// The input cannot be read.
pub fn stream(mut input: impl BufRead) -> io::Result<impl BufRead> {
    let (encoding, mark_bytes) = encoding_of(input.fill_buf()?);
    input.consume(mark_bytes);
    let decoder = (encoding != UTF_8).then(|| encoding.new_decoder_without_bom_handling());
    Ok(BufReader::new(Decoded { input, decoder, has_ended: false }))
}

/// The lines of a [`stream`], without their ends. Each is returned as soon as it has arrived.
///
/// # Errors
/// The input cannot be read.
pub fn lines(input: impl BufRead) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
    let mut input = stream(input)?;
    let batches = std::iter::from_fn(move || {
        let mut bytes = Vec::new();
        match input.read_until(b'\n', &mut bytes) {
            Ok(0) => None,
            Ok(_) => Some(lines_in(&bytes).into_iter().map(|line| Ok(line.to_vec())).collect()),
            Err(error) => Some(vec![Err(error)]),
        }
    });
    Ok(batches.flatten())
}

/// The first line that is not blank. It keeps its spaces, because a password may have them.
#[must_use]
pub fn first_line(text: &str) -> Option<&str> {
    let mut lines = text.lines().filter(|line| !line.is_empty());
    lines.clone().find(|line| !line.trim().is_empty()).or_else(|| lines.next())
}

/// The encoding of a text that begins with these bytes, and the length of its mark.
fn encoding_of(begin: &[u8]) -> (&'static Encoding, usize) {
    Encoding::for_bom(begin).unwrap_or((UTF_8, 0))
}

/// The lines in the bytes up to a `\n` or to the end of the input. A `\r` alone ends a line only where no `\n` follows.
fn lines_in(bytes: &[u8]) -> Vec<&[u8]> {
    // Files that were joined have a byte order mark in the middle.
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    match bytes.strip_suffix(b"\n") {
        Some(line) => vec![line.strip_suffix(b"\r").unwrap_or(line)],
        None => bytes.strip_suffix(b"\r").unwrap_or(bytes).split(|byte| *byte == b'\r').collect(),
    }
}

/// An input behind its byte order mark. It is read only through a `BufReader`, so `output` has room for any character.
struct Decoded<R> {
    input: R,
    /// `None` for UTF-8.
    decoder: Option<Decoder>,
    has_ended: bool,
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        let invalid = |problem| io::Error::new(io::ErrorKind::InvalidData, format!("it {problem}"));
        let mut written = 0;
        while written == 0 && !self.has_ended {
            let mut bytes = self.input.fill_buf()?;
            self.has_ended = bytes.is_empty();
            let taken;
            (taken, written) = match &mut self.decoder {
                None => bytes.read(output).map(|length| (length, length))?,
                Some(decoder) => {
                    match decoder.decode_to_utf8_without_replacement(bytes, output, self.has_ended) {
                        (DecoderResult::Malformed(..), ..) => return Err(invalid(NOT_TEXT)),
                        (_, taken, written) => (taken, written),
                    }
                }
            };
            self.input.consume(taken);
        }
        if output.split_at(written).0.contains(&0) { Err(invalid(ZERO_BYTE)) } else { Ok(written) }
    }
}
