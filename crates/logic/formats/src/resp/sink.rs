//! The encoder of all replies, in RESP2 or RESP3.
//!
//! A command writes its reply here once. The same bytes go to a client, to another node, to a script or to the library.

use std::ops::Deref;

/// The most bytes of framing around a string.
const FRAMING_BYTES: usize = 32;
/// The length of the longest 64-bit number.
const DIGITS_MAX: usize = 20;

/// Appends replies to a buffer. A RESP2 client gets the nearest type of its version.
pub struct Sink<'o> {
    /// The buffer.
    pub out: &'o mut Vec<u8>,
    /// Whether the reader speaks RESP3.
    pub is_resp3: bool,
}

impl Sink<'_> {
    /// Writes `OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// Writes a status.
    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// Writes an error, which begins with its code.
    pub fn error(&mut self, text: &[u8]) {
        self.line(b'-', text);
    }

    /// Writes a line of any type. Line breaks become spaces, so that the text cannot forge a second reply.
    pub fn line(&mut self, prefix: u8, text: &[u8]) {
        self.out.push(prefix);
        self.out.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a number.
    #[inline]
    pub fn integer(&mut self, number: i64) {
        prefixed(self.out, b':', number);
    }

    /// Writes a string.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        // Without this, a large value could double the buffer.
        self.out.reserve(bytes.len() + FRAMING_BYTES);
        prefixed(self.out, b'$', bytes.len() as i64);
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// The room that a string of this length needs in the buffer.
    #[must_use]
    #[inline]
    pub fn bulk_bytes(length: usize) -> usize {
        length + FRAMING_BYTES
    }

    /// Writes text in a format such as `txt`.
    pub fn verbatim(&mut self, format: [u8; 3], text: &[u8]) {
        if !self.is_resp3 {
            return self.bulk(text);
        }
        prefixed(self.out, b'=', (format.len() + 1 + text.len()) as i64);
        for part in [&format[..], b":", text, b"\r\n"] {
            self.out.extend_from_slice(part);
        }
    }

    /// Writes an absent string.
    #[inline]
    pub fn null(&mut self) {
        self.out.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    /// Writes an absent array.
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    /// Begins an array.
    #[inline]
    pub fn array(&mut self, length: usize) {
        prefixed(self.out, b'*', length as i64);
    }

    /// Begins a map. In RESP2 this is a flat array.
    pub fn map(&mut self, pairs: usize) {
        if self.is_resp3 { prefixed(self.out, b'%', pairs as i64) } else { self.array(2 * pairs) }
    }

    /// Begins a set.
    pub fn set(&mut self, length: usize) {
        prefixed(self.out, if self.is_resp3 { b'~' } else { b'*' }, length as i64);
    }

    /// Begins a push message, which answers no command.
    pub fn push(&mut self, length: usize) {
        prefixed(self.out, if self.is_resp3 { b'>' } else { b'*' }, length as i64);
    }
}

fn prefixed(out: &mut Vec<u8>, prefix: u8, number: i64) {
    let digit = |power: u16| b'0' + (number as u16 / power % 10) as u8;
    match number {
        0..10 => out.extend_from_slice(&[prefix, digit(1), b'\r', b'\n']),
        10..100 => out.extend_from_slice(&[prefix, digit(10), digit(1), b'\r', b'\n']),
        100..1000 => out.extend_from_slice(&[prefix, digit(100), digit(10), digit(1), b'\r', b'\n']),
        _ => {
            out.push(prefix);
            out.extend_from_slice(&Digits::signed(number));
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// The decimal text of a number, without an allocation.
pub struct Digits {
    bytes: [u8; DIGITS_MAX],
    start: usize,
}

impl Digits {
    /// The text of a number without a sign.
    #[must_use]
    pub fn unsigned(mut number: u64) -> Self {
        // The byte before the first digit is the sign of a negative number.
        let mut bytes = [b'-'; DIGITS_MAX];
        let mut start = 0;
        for (at, digit) in bytes.iter_mut().enumerate().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
            if number == 0 {
                start = at;
                break;
            }
        }
        Self { bytes, start }
    }

    /// The text of a number that may be negative.
    #[must_use]
    pub fn signed(number: i64) -> Self {
        let mut digits = Self::unsigned(number.unsigned_abs());
        digits.start -= usize::from(number < 0);
        digits
    }
}

impl Deref for Digits {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.bytes.split_at(self.start).1
    }
}
