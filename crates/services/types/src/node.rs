//! The bytes of one node of a tree.
//!
//! A node is its height and then its entries, each two strings with their lengths. An entry of an inner node has the beginning of the
//! child's first key, its page and its count.

use std::cmp::Ordering;
use std::ops::{Deref, Range};

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::keyspace::damaged;
use slipring_service::varint::{take_sized, take_varint, varint_bytes};

use crate::encoding::Gap;

/// A change rewrites one node on each level, so nodes are small.
pub(crate) const NODE_BYTES: usize = 1024;
/// An inner node has at most so many bytes of a key.
pub(crate) const SEPARATOR_BYTES: usize = 40;
/// The offset of the first entry.
pub(crate) const HEIGHT_BYTES: usize = 1;

/// A length, and two numbers of up to ten bytes.
const CHILD_VALUE_BYTES_MAX: usize = 21;

/// A key and its value.
pub(crate) type Entry<'e> = (&'e [u8], &'e [u8]);

/// Some encoded entries. One entry of an inner node needs no allocation, and neither does a usual one of a leaf.
pub(crate) type EntryBytes = smallvec::SmallVec<u8, 256>;

/// A node that is being read.
pub(crate) enum Node<'n> {
    /// A page.
    Stored(Bytes),
    /// A root.
    Borrowed(&'n [u8]),
}

/// An entry of an inner node.
pub(crate) struct Child<'n> {
    pub(crate) count: usize,
    pub(crate) page: u64,
    pub(crate) separator: &'n [u8],
}

/// The entries of a node that are not read yet.
pub(crate) struct Entries<'n> {
    rest: &'n [u8],
    node_bytes: usize,
}

impl Deref for Node<'_> {
    type Target = [u8];

    #[inline(always)]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Stored(bytes) => bytes,
            Self::Borrowed(bytes) => bytes,
        }
    }
}

impl Node<'_> {
    /// A part of this node that outlives later changes.
    pub(crate) fn share(&self, part: &[u8]) -> Bytes {
        match self {
            // An edit would have to copy the whole page while a slice of it exists.
            Self::Stored(bytes) if 2 * part.len() > bytes.len() => bytes.slice_ref(part),
            _ => Bytes::copy_from_slice(part),
        }
    }
}

impl<'n> Child<'n> {
    /// The entry for a node that is not empty.
    #[inline]
    pub(crate) fn new(node: &'n [u8], page: u64, count: usize) -> Result<Self, Error> {
        let (first, _) = Entries::of(node).next().ok_or_else(damaged)?;
        Ok(Self { count, page, separator: first.get(..SEPARATOR_BYTES).unwrap_or(first) })
    }

    #[inline(always)]
    pub(crate) fn of((separator, mut value): Entry<'n>) -> Result<Self, Error> {
        let Some(page) = take_varint(&mut value) else { return Err(damaged()) };
        let Some(count) = take_varint(&mut value) else { return Err(damaged()) };
        Ok(Self { count: count as usize, page, separator })
    }

    /// Appends this entry.
    pub(crate) fn append_to(&self, entries: &mut EntryBytes) {
        entries.push(self.separator.len() as u8);
        entries.extend_from_slice_copy(self.separator);
        append_child_value(entries, self.page, self.count);
    }
}

/// The length of the part of a child's entry that follows its separator.
#[inline]
pub(crate) fn child_value_bytes(page: u64, count: usize) -> usize {
    1 + varint_bytes(page) + varint_bytes(count as u64)
}

/// Appends that part.
#[inline]
pub(crate) fn append_child_value(entries: &mut EntryBytes, page: u64, count: usize) {
    let mut value = [0; CHILD_VALUE_BYTES_MAX];
    let length = child_value_bytes(page, count);
    let mut gap = Gap(&mut value);
    gap.number(length as u64 - 1);
    gap.number(page);
    gap.number(count as u64);
    entries.extend_from_slice_copy(value.split_at(length).0);
}

impl<'n> Entries<'n> {
    #[inline(always)]
    pub(crate) fn of(node: &'n [u8]) -> Self {
        Self::at(node, HEIGHT_BYTES)
    }

    #[inline(always)]
    pub(crate) fn at(node: &'n [u8], offset: usize) -> Self {
        // An empty root has not even a height.
        Self { rest: node.get(offset..).unwrap_or_default(), node_bytes: node.len().max(HEIGHT_BYTES) }
    }

    /// The offset of the next entry in the node.
    #[inline(always)]
    pub(crate) fn offset(&self) -> usize {
        self.node_bytes.wrapping_sub(self.rest.len())
    }

    #[inline(always)]
    pub(crate) fn are_done(&self) -> bool {
        self.rest.is_empty()
    }

    /// Moves past up to `count` entries, and returns their number.
    #[inline]
    pub(crate) fn advance(&mut self, count: usize) -> usize {
        let mut passed = 0;
        while passed < count && self.next().is_some() {
            passed += 1;
        }
        passed
    }

    /// The next entry of an inner node, which must have one.
    #[inline(always)]
    pub(crate) fn next_child(&mut self) -> Result<Child<'n>, Error> {
        let Some(entry) = self.next() else { return Err(damaged()) };
        Child::of(entry)
    }
}

impl<'n> Iterator for Entries<'n> {
    type Item = Entry<'n>;

    #[inline(always)]
    fn next(&mut self) -> Option<Entry<'n>> {
        // In most entries, each length has one byte.
        if let [key_bytes @ ..0x80, rest @ ..] = self.rest
            && let Some((key, [value_bytes @ ..0x80, rest @ ..])) =
                rest.split_at_checked(usize::from(*key_bytes))
        {
            let (value, rest) = rest.split_at_checked(usize::from(*value_bytes))?;
            self.rest = rest;
            return Some((key, value));
        }
        Some((take_sized(&mut self.rest)?, take_sized(&mut self.rest)?))
    }
}

#[inline(always)]
pub(crate) fn height(node: &[u8]) -> u8 {
    node.first().copied().unwrap_or(0)
}

/// The separator of the entry at an offset in an inner node, and the offset of the next entry. Each length there has one byte.
#[inline(always)]
pub(crate) fn separator_at(node: &[u8], offset: usize) -> Option<(&[u8], usize)> {
    const { assert!(SEPARATOR_BYTES < 0x80) };
    let value_at = offset.wrapping_add(1 + usize::from(*node.get(offset)?));
    let next = value_at.wrapping_add(1 + usize::from(*node.get(value_at)?));
    Some((node.get(offset.wrapping_add(1)..value_at)?, next))
}

/// The children of a node. A leaf has none.
pub(crate) fn children(node: &[u8]) -> Result<Vec<Child<'_>>, Error> {
    if height(node) == 0 { Ok(Vec::new()) } else { Entries::of(node).map(Child::of).collect() }
}

/// The number of entries in the leaves below a node.
pub(crate) fn count(node: &[u8]) -> Result<usize, Error> {
    if height(node) == 0 {
        return Ok(Entries::of(node).count());
    }
    Entries::of(node).map(|entry| Ok(Child::of(entry)?.count)).sum()
}

/// Compares keys. Most differ in their first eight bytes, which are a score, a hash or a time.
#[inline(always)]
pub(crate) fn compare(one: &[u8], other: &[u8]) -> Ordering {
    match (one.first_chunk(), other.first_chunk()) {
        (Some(one), Some(other)) if one != other => u64::from_be_bytes(*one).cmp(&u64::from_be_bytes(*other)),
        _ => one.cmp(other),
    }
}

/// The length of a string's encoding.
#[inline(always)]
pub(crate) fn string_bytes(length: usize) -> usize {
    varint_bytes(length as u64) + length
}

/// Cuts a node at the offset `cut` if both sides fit, and otherwise into nodes of about equal size. An empty node gives none.
pub(crate) fn split(node: &[u8], cut: Option<usize>) -> Vec<Vec<u8>> {
    let goal = node.len() / node.len().div_ceil(NODE_BYTES);
    let piece = |bytes: Range<usize>| [&[height(node)], node.get(bytes).unwrap_or_default()].concat();
    if let Some(cut) = cut.filter(|cut| *cut <= NODE_BYTES && HEIGHT_BYTES + node.len() - cut <= NODE_BYTES) {
        return vec![piece(HEIGHT_BYTES..cut), piece(cut..node.len())];
    }
    let mut pieces = Vec::new();
    let mut entries = Entries::of(node);
    let mut open = HEIGHT_BYTES..HEIGHT_BYTES;
    while entries.next().is_some() {
        let is_full =
            HEIGHT_BYTES + open.len() >= goal || HEIGHT_BYTES + entries.offset() - open.start > NODE_BYTES;
        if is_full && !open.is_empty() {
            pieces.push(piece(open.clone()));
            open.start = open.end;
        }
        open.end = entries.offset();
    }
    if !open.is_empty() {
        pieces.push(piece(open));
    }
    pieces
}
