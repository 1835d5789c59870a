//! Divides a text into its outermost objects, and counts its lines.
//!
//! It finds only the end of each object, so that the parser gets a bounded text.

use std::io::BufRead;

/// The most bytes of an object: the largest value, with each byte escaped.
const BYTES_MAX: usize = 160 << 20;
/// The most commas between the elements of an object. Each element takes memory, however short it is.
const COMMAS_MAX: usize = 2_000_000;

pub(super) struct Objects<'i> {
    input: &'i mut dyn BufRead,
    lines: Lines,
    /// Whether an array around the objects has begun and not ended.
    is_in_array: bool,
    /// The latest object, and the line on which it begins.
    pub(super) text: Vec<u8>,
    pub(super) line: u64,
}

#[derive(Default)]
struct Lines {
    ended: u64,
    previous: u8,
}

/// The place within an object.
#[derive(Default)]
struct Place {
    depth: usize,
    commas: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl<'i> Objects<'i> {
    pub(super) fn new(input: &'i mut dyn BufRead) -> Self {
        Self { input, lines: Lines::default(), is_in_array: false, text: Vec::new(), line: 1 }
    }

    /// Reads the next object into `text`. Returns `false` at the end. The parser reports an object that does not end.
    pub(super) fn advance(&mut self) -> Result<bool, String> {
        self.text.clear();
        if !self.find_begin()? {
            return if self.is_in_array {
                Err("the file is cut short: its array does not end".into())
            } else {
                Ok(false)
            };
        }
        let mut place = Place::default();
        loop {
            let bytes = self.input.fill_buf().map_err(|error| error.to_string())?;
            let end = bytes.iter().position(|byte| {
                self.lines.count(*byte);
                place.ends_at(*byte)
            });
            let part = end.and_then(|end| bytes.get(..=end)).unwrap_or(bytes);
            self.text.extend_from_slice(part);
            let length = part.len();
            self.input.consume(length);
            if self.text.len() > BYTES_MAX || place.commas > COMMAS_MAX {
                return Err(
                    "the object is too large or does not end; divide a large key with \"more\": true".into(),
                );
            }
            if end.is_some() || length == 0 {
                return Ok(true);
            }
        }
    }

    fn find_begin(&mut self) -> Result<bool, String> {
        loop {
            self.line = self.lines.ended + 1;
            let next = self.input.fill_buf().map_err(|error| error.to_string())?.first().copied();
            match next {
                None => return Ok(false),
                Some(b'{') => return Ok(true),
                Some(b'[') if !self.is_in_array => self.is_in_array = true,
                Some(b']') if self.is_in_array => self.is_in_array = false,
                // Files that were joined have a byte order mark between their lines.
                Some(b' ' | b'\t' | b'\r' | b'\n' | b',' | 0xef | 0xbb | 0xbf) => {}
                Some(byte) => {
                    return Err(format!(
                        "expected an object with \"key\" and \"value\", found '{}'",
                        byte.escape_ascii()
                    ));
                }
            }
            next.into_iter().for_each(|byte| self.lines.count(byte));
            self.input.consume(1);
        }
    }
}

impl Lines {
    fn count(&mut self, byte: u8) {
        self.ended += u64::from(byte == b'\r' || byte == b'\n' && self.previous != b'\r');
        self.previous = byte;
    }
}

impl Place {
    /// Takes the next byte. A line end in a string ends the object too, because the string lacks its quote.
    fn ends_at(&mut self, byte: u8) -> bool {
        match (self.is_in_string, byte) {
            _ if self.is_escaped => self.is_escaped = false,
            (true, b'\n' | b'\r') => return true,
            (true, b'\\') => self.is_escaped = true,
            (_, b'"') => self.is_in_string = !self.is_in_string,
            (false, b'{') => self.depth += 1,
            (false, b'}') => self.depth -= 1,
            (false, b',') => self.commas += 1,
            _ => {}
        }
        self.depth == 0
    }
}
