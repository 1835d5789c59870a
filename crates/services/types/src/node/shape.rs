//! The shape of a node: what all its entries have in common, and therefore do not store.
//!
//! ```text
//! plain:   height
//! packed:  128 + height, key width, value width, stride, prefix length, infix offset, infix length, prefix, infix
//!
//! a key:   prefix │ head │ infix │ tail           an entry:  [length] head tail │ [length] value │ padding
//! ```
//!
//! The infix takes the zeros that end a round score or begin a sequence number, and the common beginning of the members behind a
//! score or a hash. A plain node shares nothing, and stores both lengths in each entry. It is the only shape that 0.1.4 reads.
//!
//! Invariant: if a node has shared bytes, no tail is empty.

use std::ops::Range;

use slipring_service::varint::{take_sized, varint_bytes};

use super::{Entry, NODE_BYTES};
use crate::encoding::Gap;

/// The flag in the first byte of a packed node.
pub(super) const PACKED: u8 = 0x80;
/// The bytes of a packed header before the prefix.
const NUMBERS_BYTES: usize = 7;
/// Only this many first bytes of keys can be shared.
const COLUMNS_MAX: usize = 64;
/// A shorter infix is not worth the copies that it costs.
const INFIX_BYTES_MIN: usize = 2;
/// Fewer entries say too little about the lengths of the next ones.
const REGULAR_ENTRIES_MIN: usize = 8;
/// A leaf gets a stride if its padding is at most its bytes divided by this.
const PADDING_DIVISOR: usize = 8;

/// The shapes that new nodes may have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Packing {
    Plain,
    Dense,
    /// Keys that end with a counter get room for one more digit. Otherwise each page of a large tree would be built and logged
    /// anew once the counter reaches a power of ten.
    Roomy,
}

/// The fields are in the order of a packed header, so reading one is a copy.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct NodeShape {
    /// The height, and the flag `PACKED`.
    level: u8,
    pub(super) key: Width,
    pub(super) value: Width,
    /// The bytes of each entry with its padding, or 0 if they differ.
    stride: u8,
    prefix_bytes: u8,
    /// The length of a head.
    infix_at: u8,
    infix_bytes: u8,
}

/// The length of all stored keys or all values plus one, or 0 if each begins with its length.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Width(u8);

/// The least and the most of some lengths.
#[derive(Clone, Copy)]
struct Lengths {
    min: usize,
    max: usize,
}

impl Width {
    pub(super) const SIZED: Self = Self(0);
    const EMPTY: Self = Self(1);

    fn of(lengths: Lengths) -> Self {
        match u8::try_from(lengths.max + 1) {
            Ok(width) if lengths.min == lengths.max => Self(width),
            _ => Self::SIZED,
        }
    }

    /// The bytes of a key or a value that begins at an offset of a node. They may end beyond the node if that is damaged.
    #[inline(always)]
    pub(super) fn locate(self, node: &[u8], offset: usize) -> Option<Range<usize>> {
        if let Some(length) = self.0.checked_sub(1) {
            return Some(offset..offset.wrapping_add(length.into()));
        }
        match *node.get(offset)? {
            length @ ..0x80 => Some(offset + 1..offset + 1 + usize::from(length)),
            _ => {
                let (start, end) = locate_long(node, offset);
                (start > 0).then_some(start..end)
            }
        }
    }

    #[inline(always)]
    fn admits(self, length: usize) -> bool {
        self == Self::SIZED || usize::from(self.0) == length + 1
    }

    #[inline(always)]
    fn encoded_bytes(self, length: usize) -> usize {
        if self == Self::SIZED { varint_bytes(length as u64) + length } else { length }
    }
}

/// The start and the end of a string whose length has several bytes, or zeros. Unlike an `Option`, these fit into two registers.
#[cold]
fn locate_long(node: &[u8], offset: usize) -> (usize, usize) {
    let mut rest = node.get(offset..).unwrap_or_default();
    let Some(string) = take_sized(&mut rest) else { return (0, 0) };
    let end = node.len() - rest.len();
    (end - string.len(), end)
}

impl Lengths {
    #[inline]
    fn of(lengths: impl Iterator<Item = usize>) -> Self {
        let none = Self { min: usize::MAX, max: 0 };
        lengths.fold(none, |all, length| Self { min: all.min.min(length), max: all.max.max(length) })
    }
}

impl NodeShape {
    #[inline(always)]
    pub(super) fn plain(height: u8) -> Self {
        Self { level: height, ..Self::default() }
    }

    /// Reads the header of a node. A plain node has only its first byte. The result may be [malformed](Self::suits).
    #[inline(always)]
    pub(super) fn read(node: &[u8]) -> Self {
        match *node {
            [level @ PACKED..=u8::MAX, key, value, stride, prefix_bytes, infix_at, infix_bytes, ..] => Self {
                level,
                key: Width(key),
                value: Width(value),
                stride,
                prefix_bytes,
                infix_at,
                infix_bytes,
            },
            [level, ..] => Self { level, ..Self::default() },
            [] => Self::default(),
        }
    }

    /// Whether a node of this length can have this shape.
    #[inline(always)]
    pub(super) fn suits(self, node_bytes: usize) -> bool {
        // A node of entries without any bytes would never end.
        let has_bytes = self.key != Width::EMPTY || self.value != Width::EMPTY;
        has_bytes && self.header_bytes() <= node_bytes
    }

    #[inline(always)]
    pub(crate) fn height(self) -> u8 {
        self.level & !PACKED
    }

    #[inline(always)]
    pub(crate) fn is_packed(self) -> bool {
        self.level & PACKED != 0
    }

    /// The shape for some entries, of which there must be at least one.
    pub(super) fn choose(height: u8, entries: &[Entry<'_>], packing: Packing) -> Self {
        if packing == Packing::Plain {
            return Self::plain(height);
        }
        let mut shape = Self { level: PACKED | height, ..Self::default() };
        let keys = Lengths::of(entries.iter().map(|(key, _)| key.len()));
        // Each reader would have to copy a huge key to complete it.
        if keys.min > 1 && keys.max <= NODE_BYTES {
            shape.share_columns(entries, COLUMNS_MAX.min(keys.min - 1));
        }
        let shared = shape.shared_bytes();
        // A key of eight bytes is a binary number.
        let may_grow = packing == Packing::Roomy
            && keys.max > size_of::<u64>()
            && entries.iter().all(|(key, _)| key.last().is_some_and(u8::is_ascii_digit));
        if !may_grow {
            shape.key = Width::of(Lengths { min: keys.min - shared, max: keys.max - shared });
        }

        // The numbers in the values of an inner node grow, so they keep their lengths.
        let is_regular = entries.len() >= REGULAR_ENTRIES_MIN;
        let values = Lengths::of(entries.iter().map(|(_, value)| value.len()));
        if height == 0 && (is_regular || values.max == 0) && keys.max + values.max > 0 {
            shape.value = Width::of(values);
        }

        let has_widths = shape.key != Width::SIZED && shape.value != Width::SIZED;
        if height > 0 || is_regular || has_widths {
            let sizes = entries.iter().map(|entry| shape.unpadded_bytes(entry));
            let (stride, sum) = sizes.fold((0, 0), |(max, sum), bytes| (bytes.max(max), sum + bytes));
            // Inner nodes are few, and every search passes them.
            if height > 0 || stride * entries.len() - sum <= sum / PADDING_DIVISOR {
                shape.stride = u8::try_from(stride + usize::from(may_grow)).unwrap_or(0);
            }
        }
        shape
    }

    /// The offset of the first entry.
    #[inline(always)]
    pub(crate) fn header_bytes(self) -> usize {
        if self.is_packed() { NUMBERS_BYTES + self.shared_bytes() } else { 1 }
    }

    /// The bytes that each stored key lacks.
    #[inline(always)]
    pub(crate) fn shared_bytes(self) -> usize {
        usize::from(self.prefix_bytes) + usize::from(self.infix_bytes)
    }

    /// Whether the node can contain only empty keys, as those of a list are.
    #[inline(always)]
    pub(crate) fn has_no_keys(self) -> bool {
        self.key == Width::EMPTY
    }

    #[inline(always)]
    pub(super) fn stride(self) -> Option<usize> {
        (self.stride > 0).then_some(self.stride.into())
    }

    #[inline(always)]
    pub(super) fn infix_at(self) -> usize {
        self.infix_at.into()
    }

    /// The prefix and the infix in a node of this shape.
    #[inline(always)]
    pub(super) fn shared_in(self, node: &[u8]) -> (&[u8], &[u8]) {
        let shared = node.get(NUMBERS_BYTES..NUMBERS_BYTES + self.shared_bytes()).unwrap_or_default();
        shared.split_at_checked(self.prefix_bytes.into()).unwrap_or_default()
    }

    /// The bytes that some entries take, if their lengths suit this shape. The caller must compare the shared bytes.
    #[inline]
    pub(crate) fn measure(self, entries: &[Entry<'_>]) -> Option<usize> {
        let shared = self.shared_bytes();
        let mut bytes = 0;
        for entry @ (key, value) in entries {
            if self.is_packed() {
                let has_tail = key.len() > shared + self.infix_at() || shared + self.infix_at() == 0;
                if !has_tail || !self.key.admits(key.len() - shared) || !self.value.admits(value.len()) {
                    return None;
                }
            }
            let unpadded = self.unpadded_bytes(entry);
            bytes += match self.stride() {
                Some(stride) => (unpadded <= stride).then_some(stride)?,
                None => unpadded,
            };
        }
        Some(bytes)
    }

    /// The bytes of an entry that suits this shape.
    #[inline]
    pub(super) fn entry_bytes(self, entry: &Entry<'_>) -> usize {
        self.stride().unwrap_or_else(|| self.unpadded_bytes(entry))
    }

    /// Writes the header of a node that contains `key`.
    pub(super) fn write_header(self, gap: &mut Gap<'_>, key: &[u8]) {
        if !self.is_packed() {
            return gap.raw(&[self.level]);
        }
        let Self { level, stride, prefix_bytes, infix_at, infix_bytes, .. } = self;
        gap.raw(&[level, self.key.0, self.value.0, stride, prefix_bytes, infix_at, infix_bytes]);
        let (prefix, rest) = key.split_at(prefix_bytes.into());
        let (_head, rest) = rest.split_at(infix_at.into());
        gap.raw(prefix);
        gap.raw(rest.split_at(infix_bytes.into()).0);
    }

    /// Writes entries that were [measured](Self::measure).
    #[inline]
    pub(crate) fn write(self, gap: &mut Gap<'_>, entries: &[Entry<'_>]) {
        for entry @ (key, value) in entries {
            if self.key == Width::SIZED {
                gap.number((key.len() - self.shared_bytes()) as u64);
            }
            let (_prefix, mut rest) = key.split_at(self.prefix_bytes.into());
            if self.infix_bytes > 0 {
                let (head, behind) = rest.split_at(self.infix_at());
                gap.raw(head);
                rest = behind.split_at(self.infix_bytes.into()).1;
            }
            if !rest.is_empty() {
                gap.raw(rest);
            }
            if self.value == Width::SIZED {
                gap.number(value.len() as u64);
            }
            if !value.is_empty() {
                gap.raw(value);
            }
            if let Some(stride) = self.stride() {
                gap.zeros(stride - self.unpadded_bytes(entry));
            }
        }
    }

    #[inline(always)]
    fn unpadded_bytes(self, (key, value): &Entry<'_>) -> usize {
        self.key.encoded_bytes(key.len() - self.shared_bytes()) + self.value.encoded_bytes(value.len())
    }

    /// Finds the prefix and the longest infix among the first `columns` bytes of the keys.
    fn share_columns(&mut self, entries: &[Entry<'_>], columns: usize) {
        let [(first, _), others @ ..] = entries else { return };
        if others.is_empty() {
            self.prefix_bytes = columns as u8;
            return;
        }
        let mut differences = [0; COLUMNS_MAX];
        let (mut differences, _) = differences.split_at_mut(columns);
        for (key, _) in others {
            for ((difference, one), other) in differences.iter_mut().zip(*first).zip(*key) {
                *difference |= one ^ other;
            }
            // Unrelated keys leave nothing to compare after the first few.
            while let [.., 1..=u8::MAX] = differences {
                differences.split_off_last_mut();
            }
        }
        let mut runs = differences.split(|difference| *difference != 0).map(<[u8]>::len);
        self.prefix_bytes = runs.next().unwrap_or(0) as u8;
        let mut at = 1;
        for run in runs {
            if run >= INFIX_BYTES_MIN && run > self.infix_bytes.into() {
                self.infix_at = at as u8;
                self.infix_bytes = run as u8;
            }
            at += run + 1;
        }
    }
}
