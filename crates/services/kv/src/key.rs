//! The key on which a request runs: a cell with its siblings, or a key in the transaction of a script.
//!
//! Invariant: each read returns the state before the request.

use std::borrow::Cow;

use bytes::Bytes;
use slipring_service::keyspace::expiry_of_hash;
use slipring_service::{Cells, Change, Kind};

use crate::payload::{self, InvalidPayload};
use crate::request::Found;

/// A borrowed value.
pub struct Stored<'v> {
    /// The string.
    pub bytes: Cow<'v, [u8]>,
    /// The Unix time in milliseconds at which it expires.
    pub expires_at: Option<u64>,
}

/// The change that a request has made to its key.
pub enum Written<'v> {
    /// The key is deleted.
    Removal,
    /// The key has this string.
    Value(&'v [u8]),
    /// Parts of the string are written with the bytes that they had.
    Same,
    /// Any other change, such as an increment.
    Other,
}

/// The key of a request. Methods without a comment are those of [`Cells`].
#[expect(missing_docs, clippy::result_unit_err, reason = "`Cells` has the contracts")]
pub trait Key<'c> {
    fn value(&self) -> Option<Stored<'_>>;
    /// The value, for a response.
    fn found(&self) -> Option<Found>;
    fn integer(&self) -> Result<Option<i64>, ()>;
    /// The expiry of the key itself, whatever its kind.
    fn expires_at(&self) -> Option<u64>;
    fn written_at_ms(&self) -> u64;
    fn is_strong(&self) -> bool;
    fn is_queue(&self) -> bool;
    /// Whether this key or another one is a collection that the request cannot use.
    fn has_collection(&self) -> bool;
    fn other(&mut self, key: &[u8]) -> &mut Self;
    /// The cell, for requests that use siblings or causal contexts. No Redis command does.
    fn cells(&mut self) -> Option<&mut Cells<'c>>;
    /// The change so far, for the events.
    fn written(&self) -> Option<Written<'_>>;

    /// The length of the string.
    fn length(&mut self) -> usize;
    /// Copies the bytes of the string from an offset into `part`, which contains zeros.
    fn read_part(&mut self, offset: usize, part: &mut [u8]);
    /// Extends the string with zeros to `length`, and writes parts at their offsets within it.
    fn write_parts(&mut self, length: usize, parts: Vec<(usize, Bytes)>, expires_at: Option<u64>);

    fn put(&mut self, value: Bytes, expires_at: Option<u64>);
    fn put_sum(&mut self, sum: Bytes, expires_at: Option<u64>);
    fn add(&mut self, delta: i64);
    fn expire(&mut self, expires_at: Option<u64>);
    fn remove(&mut self);
    fn bury(&mut self);
    /// Replaces another key by this one, which has a value.
    fn copy_to(&mut self, target: &Bytes);
    /// Replaces this key by the value in a payload of `DUMP`.
    fn restore(&mut self, payload: &[u8], expires_at: Option<u64>) -> Result<(), InvalidPayload>;
}

impl<'c> Key<'c> for Cells<'c> {
    #[inline]
    fn value(&self) -> Option<Stored<'_>> {
        Cells::value(self).map(|value| Stored { bytes: value.bytes, expires_at: value.expires_at })
    }

    #[inline]
    fn found(&self) -> Option<Found> {
        let value = Cells::value(self)?;
        Some(Found { value: Box::<[u8]>::from(value.bytes).into(), expires_at: value.expires_at })
    }

    fn integer(&self) -> Result<Option<i64>, ()> {
        Cells::integer(self)
    }

    fn expires_at(&self) -> Option<u64> {
        let value = Cells::value(self)?;
        if self.is_strong() && self.kind() == Kind::Hash {
            expiry_of_hash(&value.bytes)
        } else {
            value.expires_at
        }
    }

    fn written_at_ms(&self) -> u64 {
        Cells::written_at_ms(self)
    }

    fn is_strong(&self) -> bool {
        Cells::is_strong(self)
    }

    fn is_queue(&self) -> bool {
        Cells::is_queue(self)
    }

    #[inline(always)]
    fn has_collection(&self) -> bool {
        Cells::has_collection(self)
    }

    fn other(&mut self, key: &[u8]) -> &mut Self {
        Cells::other(self, key)
    }

    #[inline(always)]
    fn put(&mut self, value: Bytes, expires_at: Option<u64>) {
        Cells::put(self, value, expires_at);
    }

    fn length(&mut self) -> usize {
        Cells::value(self).map_or(0, |value| value.bytes.len())
    }

    fn read_part(&mut self, offset: usize, part: &mut [u8]) {
        if let Some(value) = Cells::value(self) {
            for (byte, stored) in part.iter_mut().zip(value.bytes.iter().skip(offset)) {
                *byte = *stored;
            }
        }
    }

    fn write_parts(&mut self, length: usize, parts: Vec<(usize, Bytes)>, expires_at: Option<u64>) {
        let mut string = vec![0; length];
        let old = Cells::value(self).map(|value| value.bytes).unwrap_or_default();
        if let Some(start) = string.get_mut(..old.len()) {
            start.copy_from_slice(&old);
        }
        for (offset, part) in parts {
            if let Some(target) = string.get_mut(offset..offset + part.len()) {
                target.copy_from_slice(&part);
            }
        }
        Cells::put(self, string, expires_at);
    }

    fn put_sum(&mut self, sum: Bytes, expires_at: Option<u64>) {
        Cells::put_sum(self, sum, expires_at);
    }

    fn add(&mut self, delta: i64) {
        Cells::add(self, delta);
    }

    fn expire(&mut self, expires_at: Option<u64>) {
        Cells::expire(self, expires_at);
    }

    fn remove(&mut self) {
        Cells::remove(self);
    }

    fn bury(&mut self) {
        Cells::bury(self);
    }

    fn cells(&mut self) -> Option<&mut Self> {
        Some(self)
    }

    fn written(&self) -> Option<Written<'_>> {
        Some(match self.change()? {
            Change::Remove { .. } | Change::Clear { value: None, .. } | Change::End => Written::Removal,
            Change::Put { value, .. } => Written::Value(value),
            Change::Add(_) | Change::Clear { .. } => Written::Other,
        })
    }

    fn copy_to(&mut self, target: &Bytes) {
        if let Some(Found { value, expires_at }) = Key::found(self) {
            self.other(target).put(value, expires_at);
        }
    }

    fn restore(&mut self, payload: &[u8], expires_at: Option<u64>) -> Result<(), InvalidPayload> {
        payload::decode(payload).map(|value| self.put(value, expires_at))
    }
}
