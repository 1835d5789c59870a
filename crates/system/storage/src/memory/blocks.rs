//! The bytes of some records. Short records share blocks, so they need no allocation and no rounding of their own.
//!
//! A short record is appended to the open block: the lengths of key and record in one byte each, the key, and the record. Its key
//! lacks the bytes that it shares with the first key. A long record has a block of its own: the length of the key in two bytes, the
//! key, and the record.
//!
//! A record that is removed or grows leaves a gap. If the gaps are too large, the owner moves all records to new blocks.

use super::hint::{hint, hint_all};
use super::key::{Key, KeyBuffer, PREFIX_BYTES, Prefix};

/// The size of a full block of short records. The allocator has a class of exactly this size.
const BLOCK_BYTES: usize = 2048;
/// The lines of the processor's cache that a usual record needs.
const RECORD_LINES: usize = 3;
/// The bits of an offset in a block.
const OFFSET_BITS: u32 = 12;
/// The offset of a record with a block of its own.
const ALONE: usize = (1 << OFFSET_BITS) - 1;
const _: () = assert!(BLOCK_BYTES <= ALONE && PREFIX_BYTES < 1 << (u16::BITS - OFFSET_BITS));
/// The open block grows by the used bytes divided by this, and by at most `GROWTH_BYTES_MAX`.
const GROWTH_SHARE: usize = 4;
const GROWTH_BYTES_MAX: usize = 512;
/// Gaps may take the used bytes divided by this, and `GAP_BYTES_FREE` more.
const GAP_SHARE: u32 = 4;
const GAP_BYTES_FREE: u32 = 128;
/// The bytes of a block in the list of blocks.
const SLOT_BYTES: u32 = size_of::<Vec<u8>>() as u32;

/// How the buffers of records grow.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Growth {
    /// In small steps, which leaves little memory unused.
    #[default]
    Tight,
    /// By doubling, which copies little.
    Doubling,
}

/// The place of one record.
#[derive(Clone, Copy)]
pub(super) struct Place {
    block: u16,
    /// The offset, and above it the number of bytes that the key shares with the prefix.
    bits: u16,
}

/// At most some hundred records.
#[derive(Default)]
pub(super) struct Blocks {
    blocks: Vec<Vec<u8>>,
    /// The block for the next short record.
    open: Option<u16>,
    /// The bytes of short records, and those of the slots of long ones.
    used: u32,
    gaps: u32,
    prefix: Prefix,
}

impl Place {
    fn new(block: u16, offset: usize, shared: usize) -> Self {
        Self { block, bits: (shared << OFFSET_BITS | offset) as u16 }
    }

    /// The offset of a short record.
    #[inline]
    fn offset(self) -> Option<usize> {
        Some(usize::from(self.bits) & ALONE).filter(|offset| *offset != ALONE)
    }
}

impl Blocks {
    /// The key and the record.
    #[inline(always)]
    pub(super) fn get(&self, place: Place) -> (Key<'_>, &[u8]) {
        let block = self.block(place);
        let parts = match place.offset() {
            None => block
                .split_first_chunk()
                .and_then(|(key, rest)| rest.split_at_checked(u16::from_le_bytes(*key).into())),
            Some(offset) => {
                block.get(offset..).and_then(<[u8]>::split_first_chunk).and_then(|([key, record], rest)| {
                    rest.get(..usize::from(*key) + usize::from(*record))?.split_at_checked((*key).into())
                })
            }
        };
        let (end, record) = parts.expect("a place has a record");
        (Key { begin: self.prefix.first((place.bits >> OFFSET_BITS).into()), end }, record)
    }

    #[inline]
    pub(super) fn record_mut(&mut self, place: Place) -> &mut [u8] {
        let (key, record) = self.get(place);
        let start = place.offset().unwrap_or(0) + 2 + key.end.len();
        let range = start..start + record.len();
        self.block_mut(place.block).get_mut(range).expect("a place has a record")
    }

    /// Prefetches the item of the open block in the list of blocks.
    #[inline]
    pub(super) fn hint_open_item(&self) {
        if let Some(block) = self.open_block() {
            hint_all(block);
        }
    }

    /// Prefetches the place of the next short record.
    #[inline]
    pub(super) fn hint_open_end(&self) {
        if let Some(last) = self.open_block().and_then(|block| block.last()) {
            hint(last, RECORD_LINES);
        }
    }

    #[inline]
    fn open_block(&self) -> Option<&Vec<u8>> {
        self.blocks.get(usize::from(self.open?))
    }

    /// Prefetches the list of blocks: the item for a record, or all items.
    #[inline]
    pub(super) fn hint_list(&self, place: Option<Place>) {
        match place {
            Some(place) => self.blocks.get(usize::from(place.block)).into_iter().for_each(hint_all),
            None => hint_all(self.blocks.as_slice()),
        }
    }

    /// Prefetches the begin of a record.
    #[inline]
    pub(super) fn hint_record(&self, place: Place) {
        hint(self.block(place).get(place.offset().unwrap_or(0)..).unwrap_or_default(), RECORD_LINES);
    }

    /// Stores a record.
    pub(super) fn add(&mut self, key: &[u8], record: &[u8], growth: Growth) -> Place {
        let bytes = match growth {
            Growth::Tight => (self.used as usize / GROWTH_SHARE).min(GROWTH_BYTES_MAX),
            Growth::Doubling => self.used as usize,
        };
        self.add_with(key, record, bytes)
    }

    /// Stores a record. If the open block is too small, it grows by `growth` bytes.
    fn add_with(&mut self, key: &[u8], record: &[u8], growth: usize) -> Place {
        if !is_short(key, record) {
            return self.add_long(long(key, record));
        }
        if self.open.is_none() {
            self.prefix = Prefix::of(key);
        }
        let Key { begin, end: key } = self.prefix.split(key);
        let lengths = [key.len() as u8, record.len() as u8];
        let bytes = lengths.len() + key.len() + record.len();
        let has_room = |open: &u16| {
            self.blocks.get(usize::from(*open)).is_some_and(|block| block.len() + bytes <= BLOCK_BYTES)
        };
        let number = self.open.filter(has_room).unwrap_or_else(|| self.push(Vec::new()));
        (self.open, self.used) = (Some(number), self.used + bytes as u32);
        let block = self.block_mut(number);
        let offset = block.len();
        if block.capacity() < offset + bytes {
            block.reserve_exact(growth.max(bytes).min(BLOCK_BYTES - offset));
        }
        block.extend_from_slice(&lengths);
        block.extend_from_slice(key);
        block.extend_from_slice(record);
        Place::new(number, offset, begin.len())
    }

    /// Replaces the record of a key, at the same place if it fits. Returns its place.
    pub(super) fn replace(&mut self, place: Place, key: &[u8], record: &[u8]) -> Place {
        let (stored, before) = self.get(place);
        let (key_bytes, before, is_long) = (stored.end.len(), before.len(), place.offset().is_none());
        if record.len() == before || !is_long && record.len() < before {
            let start = place.offset().unwrap_or(0);
            let (head, rest) = self.block_mut(place.block).split_at_mut(start).1.split_at_mut(2 + key_bytes);
            rest.split_at_mut(record.len()).0.copy_from_slice(record);
            if let [_, length, ..] = head
                && !is_long
            {
                *length = record.len() as u8;
                self.free((before - record.len()) as u32);
            }
            return place;
        }
        if is_long && !is_short(key, record) {
            *self.block_mut(place.block) = long(key, record);
            return place;
        }
        self.remove(place);
        self.add(key, record, Growth::Tight)
    }

    /// Removes a record. Its place must not be used again.
    pub(super) fn remove(&mut self, place: Place) {
        if place.offset().is_none() {
            self.take_long(place);
        } else {
            let (key, record) = self.get(place);
            self.free((2 + key.end.len() + record.len()) as u32);
        }
    }

    /// Whether the records must move to new blocks. This also limits the number of blocks.
    pub(super) fn is_wasteful(&self) -> bool {
        self.gaps > self.used / GAP_SHARE + GAP_BYTES_FREE
    }

    /// Moves a record to other blocks. Returns its place there. A long record is not copied.
    pub(super) fn move_to(&mut self, place: Place, other: &mut Self) -> Place {
        if place.offset().is_none() {
            return other.add_long(self.take_long(place));
        }
        let (key, record) = self.get(place);
        other.add_with(
            key.whole(&mut KeyBuffer::new()),
            record,
            self.used.saturating_sub(other.used) as usize,
        )
    }

    /// The bytes that are allocated.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.blocks.iter().map(|block| block.capacity() + size_of_val(block)).sum()
    }

    fn add_long(&mut self, block: Vec<u8>) -> Place {
        self.used += SLOT_BYTES;
        Place::new(self.push(block), ALONE, 0)
    }

    fn take_long(&mut self, place: Place) -> Vec<u8> {
        self.free(SLOT_BYTES);
        std::mem::take(self.block_mut(place.block))
    }

    fn free(&mut self, bytes: u32) {
        (self.used, self.gaps) = (self.used - bytes, self.gaps + bytes);
    }

    fn push(&mut self, block: Vec<u8>) -> u16 {
        let number = u16::try_from(self.blocks.len()).expect("the owner closes the gaps");
        if self.blocks.len() == self.blocks.capacity() {
            self.blocks.reserve_exact(self.blocks.len() / GROWTH_SHARE + 1);
        }
        self.blocks.push(block);
        number
    }

    #[inline]
    fn block(&self, place: Place) -> &[u8] {
        self.blocks.get(usize::from(place.block)).expect("a place has a block")
    }

    fn block_mut(&mut self, number: u16) -> &mut Vec<u8> {
        self.blocks.get_mut(usize::from(number)).expect("a place has a block")
    }
}

/// Whether the lengths of a key and its record fit into one byte each.
fn is_short(key: &[u8], record: &[u8]) -> bool {
    key.len().max(record.len()) <= u8::MAX.into()
}

/// The block of a long record.
fn long(key: &[u8], record: &[u8]) -> Vec<u8> {
    let length = u16::try_from(key.len()).expect("keys are shorter than 64 KiB").to_le_bytes();
    [&length, key, record].concat()
}
