//! The reply to one command: the sink, with the limits of a transaction.

use std::ops::{Deref, DerefMut};

use slipring_formats::double;
use slipring_formats::resp::Sink;
use slipring_model::{Error, ErrorKind, limits};
use slipring_service::RedisReply;
use slipring_service::keyspace::Keyspace;

pub(crate) struct Reply<'r> {
    sink: Sink<'r>,
    start: usize,
    bytes_max: usize,
    /// Counts the memory of the reply.
    keys: &'r Keyspace<'r>,
}

impl<'r> Deref for Reply<'r> {
    type Target = Sink<'r>;

    fn deref(&self) -> &Sink<'r> {
        &self.sink
    }
}

impl DerefMut for Reply<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.sink
    }
}

impl<'r> Reply<'r> {
    /// A reply at the end of `out`.
    pub(crate) fn new(out: &'r mut Vec<u8>, is_resp3: bool, keys: &'r Keyspace<'r>) -> Self {
        Self { start: out.len(), bytes_max: limits::RESPONSE_BYTES_MAX, sink: Sink { out, is_resp3 }, keys }
    }

    /// Gives it the limit of a whole transaction, as the reply to several requests.
    pub(crate) fn widen(&mut self) {
        self.bytes_max = limits::TRANSACTION_BYTES_MAX;
    }

    /// Replaces the reply by an error.
    pub(crate) fn error(&mut self, text: &str) {
        self.sink.out.truncate(self.start);
        self.sink.error(text.as_bytes());
    }

    /// Writes a string.
    ///
    /// # Errors
    /// The reply is too large, or the node has no memory for it.
    pub(crate) fn bulk(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.mark() - self.start + bytes.len() > self.bytes_max {
            return Err(too_large(self.bytes_max));
        }
        let out = &mut *self.sink.out;
        let needed = out.len() + Sink::bulk_bytes(bytes.len());
        if needed > out.capacity() {
            let capacity = needed.max(2 * out.capacity());
            self.keys.hold_for_command(capacity - out.capacity())?;
            out.reserve_exact(capacity - out.len());
        }
        self.sink.bulk(bytes);
        Ok(())
    }

    pub(crate) fn array(&mut self, length: usize) {
        self.sink.array(length);
    }

    pub(crate) fn count(&mut self, count: usize) {
        self.integer(count as i64);
    }

    pub(crate) fn optional(&mut self, bytes: Option<&[u8]>) -> Result<(), Error> {
        match bytes {
            Some(bytes) => return self.bulk(bytes),
            None => self.null(),
        }
        Ok(())
    }

    /// Writes an array of strings.
    pub(crate) fn bulks(&mut self, items: &[impl AsRef<[u8]>]) -> Result<(), Error> {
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
        self.line(b',', text.as_bytes());
        Ok(())
    }

    /// Begins an array of pairs, which is flat in RESP2. Each pair begins with [`Reply::pair`].
    pub(crate) fn pairs(&mut self, count: usize) {
        self.sink.array(if self.sink.is_resp3 { count } else { 2 * count });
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
}

#[cold]
fn too_large(bytes_max: usize) -> Error {
    let remedy = match bytes_max {
        limits::RESPONSE_BYTES_MAX => {
            "read the key in parts, by a range or a cursor. MOVE and COPY to another database have the same limit"
        }
        _ => "read fewer keys at once",
    };
    let message = format!("the reply has more than {} MiB; nothing was done: {remedy}", bytes_max >> 20);
    Error::new(ErrorKind::Invalid, message)
}
