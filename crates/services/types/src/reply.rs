//! Writes the reply to a command, in RESP2 or RESP3.

use std::io::Write as _;

use slipring_formats::double;
use slipring_model::{Error, ErrorKind, limits};
use slipring_service::RedisReply;
use slipring_service::keyspace::Keyspace;

/// The bytes around a string.
const FRAMING_BYTES: usize = 16;

/// The reply to one command.
pub struct Reply<'r> {
    out: &'r mut Vec<u8>,
    start: usize,
    /// Counts the memory of the reply.
    keys: Option<&'r Keyspace<'r>>,
    pub(crate) is_resp3: bool,
}

impl<'r> Reply<'r> {
    /// A reply at the end of `out`.
    pub fn new(out: &'r mut Vec<u8>, is_resp3: bool) -> Self {
        Self { start: out.len(), out, keys: None, is_resp3 }
    }

    /// The same reply, which counts in the memory of a transaction.
    pub(crate) fn counted_in(self, keys: &'r Keyspace<'r>) -> Self {
        Self { keys: Some(keys), ..self }
    }

    /// Replaces the reply by an error.
    pub fn error(&mut self, text: &str) {
        self.out.truncate(self.start);
        self.out.push(b'-');
        self.out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a string.
    ///
    /// # Errors
    /// The reply is too large, or the node has no memory for it.
    pub fn bulk(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.mark() - self.start + bytes.len() > limits::RESPONSE_BYTES_MAX {
            let message = "the reply has more than 18 MiB; nothing was done: read the key in parts, by a range or a cursor";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        let needed = self.out.len() + bytes.len() + FRAMING_BYTES;
        if needed > self.out.capacity() {
            let capacity = needed.max(2 * self.out.capacity());
            if let Some(keys) = self.keys {
                keys.hold_for_command(capacity - self.out.capacity())?;
            }
            self.out.reserve_exact(capacity - self.out.len());
        }
        self.prefixed(b'$', bytes.len() as u64);
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// Writes a number.
    pub fn integer(&mut self, number: i64) {
        match u64::try_from(number) {
            Ok(number) => self.prefixed(b':', number),
            Err(_) => self.line(':', number),
        }
    }

    /// Begins an array.
    pub fn array(&mut self, length: usize) {
        self.prefixed(b'*', length as u64);
    }

    pub(crate) fn count(&mut self, count: usize) {
        self.prefixed(b':', count as u64);
    }

    /// Writes a word, such as a status.
    pub fn simple(&mut self, word: &str) {
        self.line('+', word);
    }

    pub(crate) fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    pub(crate) fn null(&mut self) {
        self.out.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    pub(crate) fn null_array(&mut self) {
        self.out.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    pub(crate) fn optional(&mut self, bytes: Option<&[u8]>) -> Result<(), Error> {
        match bytes {
            Some(bytes) => return self.bulk(bytes),
            None => self.null(),
        }
        Ok(())
    }

    /// Writes an array of strings.
    pub fn bulks(&mut self, items: &[impl AsRef<[u8]>]) -> Result<(), Error> {
        self.array(items.len());
        items.iter().try_for_each(|item| self.bulk(item.as_ref()))
    }

    pub(crate) fn double(&mut self, number: f64) -> Result<(), Error> {
        self.decimal(&double::text(number))
    }

    /// Writes a floating-point number that is text already.
    pub(crate) fn decimal(&mut self, text: &str) -> Result<(), Error> {
        if !self.is_resp3 {
            return self.bulk(text.as_bytes());
        }
        self.line(',', text);
        Ok(())
    }

    pub(crate) fn map(&mut self, pairs: usize) {
        if self.is_resp3 { self.prefixed(b'%', pairs as u64) } else { self.array(2 * pairs) }
    }

    pub(crate) fn set(&mut self, length: usize) {
        self.prefixed(if self.is_resp3 { b'~' } else { b'*' }, length as u64);
    }

    /// Begins an array of pairs, which is flat in RESP2. Each pair begins with [`Reply::pair`].
    pub(crate) fn pairs(&mut self, count: usize) {
        self.array(if self.is_resp3 { count } else { 2 * count });
    }

    pub(crate) fn pair(&mut self) {
        if self.is_resp3 {
            self.array(2);
        }
    }

    /// The place of the next byte.
    pub(crate) fn mark(&self) -> usize {
        self.out.len()
    }

    /// Writes at an earlier place, such as the length of an array that was not known there.
    pub(crate) fn insert(&mut self, mark: usize, write: impl FnOnce(&mut Self)) {
        let end = self.mark();
        write(self);
        let length = self.mark() - end;
        self.out.split_at_mut(mark).1.rotate_right(length);
    }

    /// Writes the reply of a service.
    pub(crate) fn tree(&mut self, reply: &RedisReply) -> Result<(), Error> {
        match reply {
            RedisReply::Null => self.null(),
            RedisReply::Ok => self.ok(),
            RedisReply::Word(word) => self.simple(word),
            RedisReply::Integer(number) => self.integer(*number),
            RedisReply::Text(bytes) => self.bulk(bytes)?,
            RedisReply::Error(text) => self.error(text),
            RedisReply::List(items) => {
                self.array(items.len());
                items.iter().try_for_each(|item| self.tree(item))?;
            }
            RedisReply::Map(items) => {
                self.map(items.len());
                items.iter().try_for_each(|(name, item)| self.tree(name).and_then(|()| self.tree(item)))?;
            }
        }
        Ok(())
    }

    fn line(&mut self, prefix: char, text: impl std::fmt::Display) {
        write!(self.out, "{prefix}{text}\r\n").expect("a vector takes all bytes");
    }

    fn prefixed(&mut self, prefix: u8, mut number: u64) {
        self.out.push(prefix);
        let first = self.mark();
        loop {
            self.out.push(b'0' + (number % 10) as u8);
            number /= 10;
            if number == 0 {
                break;
            }
        }
        self.out.split_at_mut(first).1.reverse();
        self.out.extend_from_slice(b"\r\n");
    }
}
