//! A number that is equal for equal keys, however their servers order and divide them.
//!
//! It leaves out the facts that a server changes without a write, or that a copy in steps loses: the times and counts of
//! deliveries, and pending entries that their stream no longer has.

use std::hash::{DefaultHasher, Hash, Hasher};

use slipring_formats::rdb::{Piece, Stream, Value};

/// The digest of a key. The default is that of an absent key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    sum: u64,
    count: u64,
    expires_at: Option<u64>,
}

impl Digest {
    /// Adds the next piece, without the fields that have expired at `now_ms`.
    ///
    /// The last of several pieces must have no pending entry that the stream lacks.
    pub fn add(&mut self, piece: &Piece, now_ms: u64) {
        if piece.is_first {
            *self = Self::default();
        }
        match &piece.value {
            Value::String(text) => self.item(("string", text)),
            Value::List(elements) => elements.iter().for_each(|text| self.item(("list", self.count, text))),
            Value::Set(members) => members.iter().for_each(|member| self.item(("set", member))),
            // The addition turns -0 into 0.
            Value::SortedSet(members) => {
                members
                    .iter()
                    .for_each(|(member, score)| self.item(("zset", member, (score + 0.0).to_bits())));
            }
            Value::Hash(fields) => {
                let live = fields.iter().filter(|field| field.expires_at.is_none_or(|ms| ms > now_ms));
                live.for_each(|field| self.item(("hash", &field.name, &field.value, field.expires_at)));
            }
            Value::Stream(stream) => self.stream(stream, piece),
        }
        self.expires_at = piece.expires_at.filter(|_| self.count > 0);
    }

    /// Whether two keys are equal. Their times of expiry may differ by `tolerance_ms`.
    pub fn matches(&self, other: &Self, tolerance_ms: u64) -> bool {
        let is_as_lasting = match (self.expires_at, other.expires_at) {
            (Some(own), Some(other)) => own.abs_diff(other) <= tolerance_ms,
            (own, other) => own == other,
        };
        is_as_lasting && (self.sum, self.count) == (other.sum, other.count)
    }

    /// Takes the expiry of a copy, unless the key has its own.
    #[must_use]
    pub fn or_expiry_of(self, copy: &Self) -> Self {
        Self { expires_at: self.expires_at.or(copy.expires_at), ..self }
    }

    fn stream(&mut self, stream: &Stream, piece: &Piece) {
        stream.entries.iter().for_each(|entry| self.item(("entry", entry)));
        if !piece.is_last {
            return;
        }
        self.item(("stream", stream.last_id));
        let exists =
            |id| !piece.is_first || stream.entries.binary_search_by_key(&id, |(own, _)| *own).is_ok();
        for group in &stream.groups {
            self.item(("group", &group.name, group.last_id));
            for consumer in &group.consumers {
                let pending = consumer.pending.iter().filter(|pending| exists(pending.id));
                pending.for_each(|pending| self.item(("pending", &group.name, &consumer.name, pending.id)));
            }
        }
    }

    fn item(&mut self, item: impl Hash) {
        let mut hasher = DefaultHasher::new();
        item.hash(&mut hasher);
        self.sum = self.sum.wrapping_add(hasher.finish());
        self.count += 1;
    }
}
