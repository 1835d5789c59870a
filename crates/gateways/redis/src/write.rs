//! Encodes replies in the version of the protocol that the client chose: RESP2 or RESP3.

use std::collections::BTreeMap;

/// The most bytes of framing around a string.
const FRAMING_BYTES: usize = 32;

/// The first words of the errors that the log shows. Other errors are mistakes in commands, and may quote their arguments.
pub(crate) const REFUSALS: [&str; 9] = [
    "CONFLICT",
    "CORRUPT",
    "INTERNAL",
    "NOAUTH",
    "NOPERM",
    "NOREPLICAS",
    "OVERLOADED",
    "UNKNOWN",
    "WRONGPASS",
];

/// A connection's reply buffer.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    pub(crate) out: Vec<u8>,
    /// Whether the client chose RESP3.
    pub(crate) is_resp3: bool,
    /// Counts since the statistics last took them.
    pub(crate) counts: Counts,
}

/// Statistics of replies.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// Reads of keys with a value.
    pub(crate) hits: u64,
    /// Reads of keys without a value.
    pub(crate) misses: u64,
    /// The earliest expiry of the values that the last command read, in Unix milliseconds.
    pub(crate) expires_at: Option<u64>,
    /// The number of errors by their first word.
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) error_count: u64,
    /// The first error of each kind in [`REFUSALS`], with the index of that kind.
    pub(crate) refusals: Vec<(usize, String)>,
    /// Received and sent bytes.
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
}

impl Writer {
    pub(crate) fn simple(&mut self, text: &str) {
        self.out.push(b'+');
        self.line(text.as_bytes());
    }

    /// Writes an error. Line breaks, which would end it early, become spaces.
    pub(crate) fn error(&mut self, text: impl AsRef<[u8]>) {
        let text = text.as_ref();
        self.counts.add_error(text);
        self.out.push(b'-');
        self.out.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
        self.out.extend_from_slice(b"\r\n");
    }

    pub(crate) fn integer(&mut self, number: i64) {
        self.prefixed(b':', number);
    }

    pub(crate) fn bulk(&mut self, bytes: &[u8]) {
        // Without this, a large value could double the buffer.
        self.out.reserve(bytes.len() + FRAMING_BYTES);
        self.prefixed(b'$', bytes.len() as i64);
        self.line(bytes);
    }

    pub(crate) fn null(&mut self) {
        self.out.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    pub(crate) fn null_array(&mut self) {
        self.out.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    pub(crate) fn optional(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    pub(crate) fn array(&mut self, length: usize) {
        self.prefixed(b'*', length as i64);
    }

    /// Begins a map with `pairs` entries. In RESP2 this is a flat array.
    pub(crate) fn map(&mut self, pairs: usize) {
        if self.is_resp3 {
            self.prefixed(b'%', pairs as i64);
        } else {
            self.array(pairs * 2);
        }
    }

    /// Begins a push message, which answers no command. In RESP2 this is an array.
    pub(crate) fn push(&mut self, length: usize) {
        self.prefixed(if self.is_resp3 { b'>' } else { b'*' }, length as i64);
    }

    /// Writes a push message of some strings.
    pub(crate) fn pushes(&mut self, items: &[&[u8]]) {
        self.push(items.len());
        items.iter().for_each(|item| self.bulk(item));
    }

    pub(crate) fn set(&mut self, length: usize) {
        self.prefixed(if self.is_resp3 { b'~' } else { b'*' }, length as i64);
    }

    /// Writes text for people to read.
    pub(crate) fn verbatim(&mut self, text: &str) {
        if self.is_resp3 {
            self.prefixed(b'=', text.len() as i64 + 4);
            self.out.extend_from_slice(b"txt:");
            self.line(text.as_bytes());
        } else {
            self.bulk(text.as_bytes());
        }
    }

    pub(crate) fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// Writes an array of simple strings.
    pub(crate) fn simples<T: AsRef<str>>(&mut self, items: &[T]) {
        self.array(items.len());
        items.iter().for_each(|item| self.simple(item.as_ref()));
    }

    /// Writes an array of bulk strings.
    pub(crate) fn bulks<T: AsRef<[u8]>>(&mut self, items: &[T]) {
        self.array(items.len());
        items.iter().for_each(|item| self.bulk(item.as_ref()));
    }

    fn line(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    fn prefixed(&mut self, prefix: u8, number: i64) {
        let digit = |power: u16| b'0' + (number as u16 / power % 10) as u8;
        match number {
            0..10 => self.out.extend_from_slice(&[prefix, digit(1), b'\r', b'\n']),
            10..100 => self.out.extend_from_slice(&[prefix, digit(10), digit(1), b'\r', b'\n']),
            100..1000 => self.out.extend_from_slice(&[prefix, digit(100), digit(10), digit(1), b'\r', b'\n']),
            _ => {
                self.out.push(prefix);
                push_decimal(&mut self.out, number);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }
}

impl Counts {
    pub(crate) fn add_error(&mut self, text: &[u8]) {
        self.error_count += 1;
        let word = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        match self.errors.get_mut(&*String::from_utf8_lossy(word)) {
            Some(count) => *count += 1,
            None => {
                self.errors.insert(String::from_utf8_lossy(word).into_owned(), 1);
                let kind = REFUSALS.iter().position(|refusal| refusal.as_bytes() == word);
                self.refusals.extend(kind.map(|kind| (kind, String::from_utf8_lossy(text).into_owned())));
            }
        }
    }
}

/// Appends a decimal number, faster than the formatting of the standard library.
pub(crate) fn push_decimal(out: &mut Vec<u8>, number: i64) {
    let mut digits = [0; 20];
    let mut rest = number.unsigned_abs();
    let mut used = 0;
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
        used += 1;
        if rest == 0 {
            break;
        }
    }
    if number < 0 {
        out.push(b'-');
    }
    out.extend(digits.iter().skip(digits.len() - used));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_equals_standard_formatting() {
        for number in [0, 7, -1, 10, 1234567890, i64::MAX, i64::MIN] {
            let mut out = Vec::new();
            push_decimal(&mut out, number);
            assert_eq!(String::from_utf8(out).expect("digits"), number.to_string());
        }
    }

    #[test]
    fn large_value_does_not_double_the_buffer() {
        let mut writer = Writer::default();
        writer.array(1);
        writer.bulk(&vec![0; 100_000]);
        assert!(writer.out.capacity() < 100_100, "{}", writer.out.capacity());
    }

    #[test]
    fn resp2_client_receives_no_types_of_resp3() {
        for (is_resp3, expected) in
            [(false, "*2\r\n$-1\r\n$1\r\na\r\n*1\r\n"), (true, "%1\r\n_\r\n=5\r\ntxt:a\r\n~1\r\n")]
        {
            let mut writer = Writer { is_resp3, ..Writer::default() };
            writer.map(1);
            writer.null();
            writer.verbatim("a");
            writer.set(1);
            assert_eq!(String::from_utf8(writer.out).expect("text"), expected);
        }
    }
}
