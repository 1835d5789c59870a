//! A connection's replies, and their statistics.

use std::collections::BTreeMap;
use std::sync::Arc;

use slipring_formats::resp::Sink;
use slipring_node::{BucketCounters, ErrorClass};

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
    /// The counters of the selected database, which get each error at once.
    pub(crate) database: Option<Arc<BucketCounters>>,
}

/// The class of an error reply, by its first word.
fn class_of(word: &[u8]) -> ErrorClass {
    match word {
        b"OOM" => ErrorClass::Oom,
        b"NOREPLICAS" | b"BUSY" => ErrorClass::Unavailable,
        b"OVERLOADED" => ErrorClass::Overloaded,
        b"UNKNOWN" => ErrorClass::Unknown,
        b"CORRUPT" | b"INTERNAL" => ErrorClass::Internal,
        b"NOAUTH" | b"NOPERM" | b"WRONGPASS" => ErrorClass::Denied,
        _ => ErrorClass::Other,
    }
}

impl Writer {
    #[inline(always)]
    pub(crate) fn sink(&mut self) -> Sink<'_> {
        Sink { out: &mut self.out, is_resp3: self.is_resp3 }
    }

    pub(crate) fn simple(&mut self, text: &str) {
        self.sink().simple(text);
    }

    /// Writes an error. Line breaks, which would end it early, become spaces.
    pub(crate) fn error(&mut self, text: impl AsRef<[u8]>) {
        let text = text.as_ref();
        self.counts.add_error(text);
        self.sink().error(text);
    }

    pub(crate) fn integer(&mut self, number: i64) {
        self.sink().integer(number);
    }

    pub(crate) fn bulk(&mut self, bytes: &[u8]) {
        self.sink().bulk(bytes);
    }

    pub(crate) fn null(&mut self) {
        self.sink().null();
    }

    pub(crate) fn null_array(&mut self) {
        self.sink().null_array();
    }

    pub(crate) fn optional(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    pub(crate) fn array(&mut self, length: usize) {
        self.sink().array(length);
    }

    /// Begins a map with `pairs` entries. In RESP2 this is a flat array.
    pub(crate) fn map(&mut self, pairs: usize) {
        self.sink().map(pairs);
    }

    /// Begins a push message, which answers no command. In RESP2 this is an array.
    pub(crate) fn push(&mut self, length: usize) {
        self.sink().push(length);
    }

    /// Writes a push message of some strings.
    pub(crate) fn pushes(&mut self, items: &[&[u8]]) {
        self.push(items.len());
        items.iter().for_each(|item| self.bulk(item));
    }

    pub(crate) fn set(&mut self, length: usize) {
        self.sink().set(length);
    }

    /// Writes text for people to read.
    pub(crate) fn verbatim(&mut self, text: &str) {
        self.sink().verbatim(*b"txt", text.as_bytes());
    }

    pub(crate) fn ok(&mut self) {
        self.sink().ok();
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
}

impl Counts {
    /// Notes the expiry of a value that the current command has read.
    #[inline(always)]
    pub(crate) fn note_expiry(&mut self, expires_at: Option<u64>) {
        if let Some(at_ms) = expires_at {
            self.expires_at = Some(self.expires_at.map_or(at_ms, |earlier| earlier.min(at_ms)));
        }
    }

    /// Whether a reply has one of the two error codes for replicas that do not answer.
    #[inline]
    pub(crate) fn has_missed_replicas(&self) -> bool {
        self.error_count > 0 && ["NOREPLICAS", "UNKNOWN"].iter().any(|code| self.errors.contains_key(*code))
    }

    pub(crate) fn add_error(&mut self, text: &[u8]) {
        self.error_count += 1;
        let word = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        if let Some(database) = &self.database {
            database.add_error(class_of(word));
        }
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

#[cfg(test)]
mod tests {
    use super::*;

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
