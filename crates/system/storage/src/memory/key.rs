//! Keys in blocks. Most keys of a bucket begin alike, as in `user:17`, so a block has only their ends.

use std::cmp::Ordering;

use smallvec::SmallVec;

/// The most bytes that keys share.
pub(super) const PREFIX_BYTES: usize = 15;

/// The begin of one key, filled with zeros. Other keys leave out the bytes that they have in common with it.
#[derive(Clone, Copy, Default)]
pub(super) struct Prefix([u8; PREFIX_BYTES]);

/// A key in two parts.
#[derive(Clone, Copy)]
pub(super) struct Key<'k> {
    pub(super) begin: &'k [u8],
    pub(super) end: &'k [u8],
}

/// Room for a usual key.
pub(super) type KeyBuffer = SmallVec<u8, 64>;

impl Prefix {
    pub(super) fn of(key: &[u8]) -> Self {
        Self(std::array::from_fn(|index| key.get(index).copied().unwrap_or(0)))
    }

    /// Splits a key behind the bytes that it has in common with the prefix.
    pub(super) fn split<'k>(&self, key: &'k [u8]) -> Key<'k> {
        let (begin, end) =
            key.split_at(self.0.iter().zip(key).take_while(|(one, other)| one == other).count());
        Key { begin, end }
    }

    /// The first bytes, at most [`PREFIX_BYTES`].
    #[inline]
    pub(super) fn first(&self, bytes: usize) -> &[u8] {
        self.0.split_at(bytes).0
    }
}

impl<'k> Key<'k> {
    #[inline(always)]
    pub(super) fn is(self, key: &[u8]) -> bool {
        // An empty slice may point to unmapped memory, for which the masked load in `memcmp` takes hundreds of cycles.
        if key.is_empty() {
            return self.begin.is_empty() && self.end.is_empty();
        }
        key.strip_prefix(self.begin) == Some(self.end)
    }

    pub(super) fn compare(self, key: &[u8]) -> Ordering {
        self.begin.iter().chain(self.end).cmp(key)
    }

    /// The key in one piece.
    pub(super) fn whole<'b>(self, buffer: &'b mut KeyBuffer) -> &'b [u8]
    where
        'k: 'b,
    {
        if self.begin.is_empty() {
            return self.end;
        }
        buffer.clear();
        buffer.extend_from_slice_copy(self.begin);
        buffer.extend_from_slice_copy(self.end);
        buffer
    }
}
