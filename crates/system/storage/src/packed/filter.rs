//! A set of positions with false positives: one bit for each of eight million equal ranges.

use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use slipring_model::Position;

use crate::hint_all;

/// The low bits in which the positions of a range differ. A range lies within one slot, and contains whole keys.
const RANGE_BITS: u32 = 41;
const WORDS: usize = (1 << (u64::BITS - RANGE_BITS)) / 64;
const PAGE_WORDS: usize = 128;

type Page = OnceLock<Box<[AtomicU64; PAGE_WORDS]>>;

/// Grows in pages up to 1 MiB, so that a bucket with few keys stays small.
#[derive(Default)]
pub(super) struct Filter(OnceLock<Box<[Page]>>);

impl Filter {
    /// The positions that share the bit of `position`.
    pub(super) fn range_of(position: Position) -> RangeInclusive<Position> {
        let low_bits = (1 << RANGE_BITS) - 1;
        Position(position.0 & !low_bits)..=Position(position.0 | low_bits)
    }

    #[inline]
    pub(super) fn contains(&self, position: Position) -> bool {
        self.word(position).is_some_and(|word| word.load(Ordering::Acquire) & bit(position) != 0)
    }

    pub(super) fn insert(&self, position: Position) {
        let word = self.word_to_change(index(position)).expect("every position has a word");
        word.fetch_or(bit(position), Ordering::Release);
    }

    /// Removes the whole range of a position.
    pub(super) fn remove(&self, position: Position) {
        if let Some(word) = self.word(position) {
            word.fetch_and(!bit(position), Ordering::Release);
        }
    }

    pub(super) fn prefetch(&self, positions: &[Position]) {
        for word in positions.iter().map_while(|position| self.word(*position)) {
            hint_all(word);
        }
    }

    /// Appends the index and the bits of each word that is not zero.
    pub(super) fn save(&self, bytes: &mut Vec<u8>) {
        for index in 0..WORDS as u32 {
            let bits = self.word_at(index as usize).map_or(0, |word| word.load(Ordering::Acquire));
            if bits != 0 {
                bytes.extend_from_slice(&index.to_le_bytes());
                bytes.extend_from_slice(&bits.to_le_bytes());
            }
        }
    }

    /// Adds the entries that [`Self::save`] wrote. Returns `None` for other bytes.
    pub(super) fn restore(&self, mut bytes: &[u8]) -> Option<()> {
        while !bytes.is_empty() {
            let (index, rest) = bytes.split_first_chunk()?;
            let (bits, rest) = rest.split_first_chunk()?;
            let word = self.word_to_change(u32::from_le_bytes(*index) as usize)?;
            word.fetch_or(u64::from_le_bytes(*bits), Ordering::Release);
            bytes = rest;
        }
        Some(())
    }

    #[inline]
    fn word(&self, position: Position) -> Option<&AtomicU64> {
        self.word_at(index(position))
    }

    #[inline]
    fn word_at(&self, index: usize) -> Option<&AtomicU64> {
        self.0.get()?.get(index / PAGE_WORDS)?.get()?.get(index % PAGE_WORDS)
    }

    fn word_to_change(&self, index: usize) -> Option<&AtomicU64> {
        let pages = self.0.get_or_init(|| (0..WORDS / PAGE_WORDS).map(|_| Page::new()).collect());
        let empty = || Box::new([const { AtomicU64::new(0) }; PAGE_WORDS]);
        pages.get(index / PAGE_WORDS)?.get_or_init(empty).get(index % PAGE_WORDS)
    }
}

#[inline]
fn index(position: Position) -> usize {
    (position.0 >> RANGE_BITS) as usize / 64
}

#[inline]
fn bit(position: Position) -> u64 {
    1 << ((position.0 >> RANGE_BITS) % 64)
}
