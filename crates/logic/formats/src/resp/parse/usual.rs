//! The usual command: a complete array of a few short strings. One pass finds them, and changes no buffer.

use std::ops::Range;

use bytes::Bytes;

use super::Command;

/// The most strings of a usual command, with its name.
const STRINGS_MAX: usize = 8;

/// The places of the strings of a usual command in a buffer.
#[derive(Clone, Copy, Debug)]
pub struct UsualCommand {
    spans: [(u16, u16); STRINGS_MAX],
    count: u16,
    end: u16,
}

impl UsualCommand {
    /// Reads the command that begins at `start`.
    ///
    /// Returns `None` if it is incomplete, invalid or inline. Also if it has more than eight strings, one of 10,000 bytes or
    /// more, or an end behind the first 64 KiB of the buffer.
    #[must_use]
    #[inline(always)]
    pub fn at(buffer: &[u8], start: usize) -> Option<Self> {
        let buffer = buffer.get(..u16::MAX.into()).unwrap_or(buffer);
        let [b'*', count @ b'1'..=b'9', b'\r', b'\n', rest @ ..] = buffer.get(start..)? else { return None };
        let (count, mut rest, mut spans) = (u16::from(count - b'0'), rest, [(0, 0); STRINGS_MAX]);
        for span in spans.get_mut(..count.into())? {
            let (length, string) = usual_length(rest)?;
            let from = buffer.len() - string.len();
            rest = string.get(length..)?.strip_prefix(b"\r\n")?;
            *span = (from as u16, (from + length) as u16);
        }
        Some(Self { spans, count, end: (buffer.len() - rest.len()) as u16 })
    }

    /// The number of its strings, with the name.
    #[must_use]
    #[inline]
    pub fn count(&self) -> usize {
        self.count.into()
    }

    /// The start of the next command.
    #[must_use]
    #[inline]
    pub fn end(&self) -> usize {
        self.end.into()
    }

    /// The places of its strings.
    #[inline]
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = Range<usize>> {
        self.spans.iter().take(self.count()).map(|(from, to)| usize::from(*from)..usize::from(*to))
    }

    /// One of its strings in the buffer. Empty if it is absent.
    #[must_use]
    #[inline]
    pub fn string<'b>(&self, buffer: &'b [u8], index: usize) -> &'b [u8] {
        let span =
            self.spans.get(index).and_then(|(from, to)| buffer.get(usize::from(*from)..usize::from(*to)));
        span.unwrap_or_default()
    }

    /// The command, as slices of its buffer.
    #[must_use]
    #[inline]
    pub fn command(&self, buffer: &Bytes) -> Command {
        self.ranges().map(|range| buffer.slice(range)).collect()
    }
}

/// Reads the line before a string of less than 10,000 bytes. Returns that length, and the bytes after the line.
#[inline(always)]
fn usual_length(line: &[u8]) -> Option<(usize, &[u8])> {
    let (digits, rest): (&[u8], _) = match line {
        [b'$', only @ b'0'..=b'9', b'\r', b'\n', rest @ ..] => return Some((usize::from(only - b'0'), rest)),
        [b'$', b'1'..=b'9', _, b'\r', b'\n', rest @ ..] => (line.get(1..3)?, rest),
        [b'$', b'1'..=b'9', _, _, b'\r', b'\n', rest @ ..] => (line.get(1..4)?, rest),
        [b'$', b'1'..=b'9', _, _, _, b'\r', b'\n', rest @ ..] => (line.get(1..5)?, rest),
        _ => return None,
    };
    let add =
        |length: usize, digit: &u8| digit.is_ascii_digit().then(|| length * 10 + usize::from(digit - b'0'));
    Some((digits.iter().try_fold(0, add)?, rest))
}
