//! Binary search in one node, on its stored bytes.
//!
//! With a stride, each probe goes straight to its entry. Without one, it follows the lengths of the entries through a quarter of
//! the remaining bytes, so only the number of comparisons is logarithmic.

use std::cmp::Ordering;
use std::ops::Range;

use slipring_model::Error;
use slipring_service::keyspace::damaged;

use super::NodeView;
use super::shape::Width;

/// The place of a key among the entries of a node.
pub(crate) struct Place {
    /// The offset of the last entry with a lower key, or else that of the first entry.
    pub(crate) previous: usize,
    /// The offset behind the entries with lower keys.
    pub(crate) offset: usize,
    /// Whether the entry there has the key.
    pub(crate) is_found: bool,
}

/// A wanted key without the bytes that a node stores once.
struct Needle<'k> {
    head: &'k [u8],
    tail: &'k [u8],
    /// Its first eight bytes, followed by zeros if it is shorter. They decide nearly all comparisons.
    word: u64,
}

impl NodeView<'_> {
    /// Finds the first entry whose key is not less than `key`.
    #[inline(always)]
    pub(crate) fn search(&self, key: &[u8]) -> Result<Place, Error> {
        let place = match self.needle_for(key) {
            Some(needle) => self.bisect(&needle),
            None => self.search_outside(key),
        };
        let Some(place) = place else { return Err(damaged()) };
        Ok(place)
    }

    /// The offset of the child with a rank, and the number of entries below the earlier children. `count` is that of the whole node.
    /// The last child also takes all ranks behind it.
    #[inline]
    pub(crate) fn child_with_rank(&self, rank: usize, count: usize) -> Result<(usize, usize), Error> {
        if let Some(stride) = self.shape.stride().filter(|_| rank > count / 2) {
            let mut offset = self.len();
            let mut before = count;
            loop {
                offset = offset.checked_sub(stride).ok_or_else(damaged)?;
                before =
                    before.checked_sub(self.entries_at(offset).next_child()?.count).ok_or_else(damaged)?;
                if before <= rank {
                    return Ok((offset, before));
                }
            }
        }
        let mut entries = self.entries();
        let mut before = 0;
        loop {
            let offset = entries.offset();
            let child = entries.next_child()?;
            if rank - before < child.count || entries.are_done() {
                return Ok((offset, before));
            }
            before += child.count;
        }
    }

    /// Takes the shared bytes out of the key, so that it can be compared with the stored ones. `None` if it lacks them.
    #[inline(always)]
    fn needle_for<'k>(&self, key: &'k [u8]) -> Option<Needle<'k>> {
        if self.shape.shared_bytes() == 0 {
            return Some(Needle::whole(key));
        }
        let (prefix, infix) = self.shared();
        let (head, behind) = strip(key, prefix)?.split_at_checked(self.shape.infix_at())?;
        let tail = strip(behind, infix)?;
        let mut word = word_at(key, key.len() - tail.len());
        if !head.is_empty() {
            let behind_head = word.unbounded_shr(8 * head.len() as u32);
            word = word_at(key, prefix.len()) & mask(head.len()) | behind_head;
        }
        Some(Needle { head, tail, word })
    }

    /// The place of a key that lacks the shared bytes, and so lies before or behind all entries with its prefix and its head.
    #[inline(never)]
    fn search_outside(&self, key: &[u8]) -> Option<Place> {
        let (prefix, infix) = self.shared();
        let (head, is_before) = match key.strip_prefix(prefix) {
            Some(rest) => {
                let (head, behind) = rest.split_at(self.shape.infix_at().min(rest.len()));
                (head, behind < infix)
            }
            None => (&[][..], key < prefix),
        };
        // No tail is empty, so no stored key equals a head.
        let mut bound = head.to_vec();
        if !is_before {
            while bound.pop_if(|byte| *byte == u8::MAX).is_some() {}
            let Some(last) = bound.last_mut() else { return Some(self.end()) };
            *last += 1;
        }
        self.bisect(&Needle::whole(&bound))
    }

    /// The place behind all entries.
    fn end(&self) -> Place {
        let mut entries = self.entries();
        entries.advance(self.entries_before(self.len()).saturating_sub(1));
        Place { previous: entries.offset(), offset: self.len(), is_found: false }
    }

    /// Searches for a stored key. Each kind of shape gets its own copy of the loop, without branches for the other kinds.
    #[inline(always)]
    fn bisect(&self, needle: &Needle<'_>) -> Option<Place> {
        match (self.shape.stride(), self.shape.key, self.shape.value) {
            (Some(stride), Width::SIZED, _) => self.bisect_by_stride(needle, stride, Width::SIZED),
            (Some(stride), key, _) => self.bisect_by_stride(needle, stride, key),
            (None, Width::SIZED, Width::SIZED) => self.bisect_by_lengths(needle, Width::SIZED, Width::SIZED),
            (None, Width::SIZED, value) => self.bisect_by_lengths(needle, Width::SIZED, value),
            (None, key, value) => self.bisect_by_lengths(needle, key, value),
        }
    }

    #[inline(always)]
    fn bisect_by_stride(&self, needle: &Needle<'_>, stride: usize, key: Width) -> Option<Place> {
        let first = self.shape.header_bytes();
        let mut offset = first;
        let mut count = (self.len() - first) / stride;
        let mut is_found = false;
        while count > 0 {
            let half = count / 2;
            let middle = offset + half * stride;
            match needle.compare(self.bytes, key.locate(self.bytes, middle)?)? {
                Ordering::Less => {
                    offset = middle + stride;
                    count -= half + 1;
                }
                order => {
                    is_found = order.is_eq();
                    count = half;
                }
            }
        }
        Some(Place { previous: offset.saturating_sub(stride).max(first), offset, is_found })
    }

    #[inline(always)]
    fn bisect_by_lengths(&self, needle: &Needle<'_>, key: Width, value: Width) -> Option<Place> {
        let mut open = self.shape.header_bytes()..self.len();
        let mut previous = open.start;
        let mut is_found = false;
        while !open.is_empty() {
            // An early probe wastes fewer steps if the key lies before it.
            let probe = open.start + open.len() / 4;
            let mut start = open.start;
            let (stored, end) = loop {
                let stored = key.locate(self.bytes, start)?;
                let end = value.locate(self.bytes, stored.end)?.end;
                if end > probe {
                    break (stored, end);
                }
                start = end;
            };
            match needle.compare(self.bytes, stored)? {
                Ordering::Less => {
                    previous = start;
                    open.start = end;
                }
                order => {
                    is_found = order.is_eq();
                    open.end = start;
                }
            }
        }
        (open.start <= self.len()).then_some(Place { previous, offset: open.start, is_found })
    }
}

impl<'k> Needle<'k> {
    #[inline(always)]
    fn whole(key: &'k [u8]) -> Self {
        Self { head: &[], tail: key, word: word_at(key, 0) }
    }

    /// Compares the stored key in a range of a node with this one.
    #[inline(always)]
    fn compare(&self, node: &[u8], stored: Range<usize>) -> Option<Ordering> {
        // One load also takes the bytes behind a short key, which the mask removes.
        if let Some(bytes) = node.get(stored.start..).and_then(<[u8]>::first_chunk) {
            let word = u64::from_be_bytes(*bytes) & mask(stored.end - stored.start);
            if word != self.word {
                return Some(if word < self.word { Ordering::Less } else { Ordering::Greater });
            }
        }
        Some(self.compare_all(node.get(stored)?))
    }

    #[inline(never)]
    fn compare_all(&self, stored: &[u8]) -> Ordering {
        if self.head.is_empty() {
            return stored.cmp(self.tail);
        }
        stored.split_at(self.head.len().min(stored.len())).cmp(&(self.head, self.tail))
    }
}

/// Eight bytes of a key from an offset on, as a big-endian number. Zeros follow the end of the key.
#[inline(always)]
fn word_at(key: &[u8], offset: usize) -> u64 {
    let rest = key.get(offset..).unwrap_or_default();
    match (rest.first_chunk(), key.last_chunk()) {
        (Some(first), _) => u64::from_be_bytes(*first),
        (None, Some(last)) => u64::from_be_bytes(*last).unbounded_shl(8 * (8 - rest.len() as u32)),
        (None, None) => rest.iter().rev().fold(0, |word, byte| word >> 8 | u64::from(*byte) << 56),
    }
}

/// The bits of the first bytes of such a number.
#[inline(always)]
fn mask(bytes: usize) -> u64 {
    if bytes < 8 { !(u64::MAX >> (8 * bytes)) } else { u64::MAX }
}

/// As `strip_prefix`. A prefix often has one byte or none, which needs no call of `memcmp`.
#[inline(always)]
fn strip<'k>(key: &'k [u8], shared: &[u8]) -> Option<&'k [u8]> {
    match (shared, key) {
        ([], _) => Some(key),
        ([only], [first, rest @ ..]) => (only == first).then_some(rest),
        _ => key.strip_prefix(shared),
    }
}
