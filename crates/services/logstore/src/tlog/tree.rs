//! The shape of a tree and of its proofs. Each hash of a proof covers a range of entries, and the sizes alone decide these ranges.
//!
//! Source: RFC 6962, 2.1.1 and 2.1.2.

use std::ops::Range;

use crate::tlog::hash::{Hash, empty_root, node_hash};

/// A complete subtree: the entries from `index << height` on, `1 << height` of them. Its hash never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subtree {
    /// 0 for one entry.
    pub height: u32,
    /// Its place among the subtrees of that height.
    pub index: u64,
}

/// The ranges of the proof that an entry is in a tree, from the leaf upwards. `None` if the tree is too small.
#[must_use]
pub fn inclusion_ranges(index: u64, size: u64) -> Option<Vec<Range<u64>>> {
    let (mut within, mut ranges) = (0..size, Vec::new());
    while within.end - within.start > 1 {
        ranges.push(descend(&mut within, index));
    }
    ranges.reverse();
    (index < size).then_some(ranges)
}

/// The ranges of the proof that a tree begins with a smaller tree. `None` if `old` exceeds `size`.
#[must_use]
pub fn consistency_ranges(old: u64, size: u64) -> Option<Vec<Range<u64>>> {
    let (mut within, mut ranges) = (0..size, Vec::new());
    while 0 < old && old < within.end {
        ranges.push(descend(&mut within, old - 1));
    }
    // A subtree at the very left is the whole old tree, and the verifier has that root.
    ranges.extend((within.start > 0).then_some(within));
    ranges.reverse();
    (old <= size).then_some(ranges)
}

/// The complete subtrees of a range from a proof, or of a whole tree, from left to right.
pub fn subtrees(mut range: Range<u64>) -> impl Iterator<Item = Subtree> {
    std::iter::from_fn(move || {
        let height = range.end.checked_sub(range.start)?.checked_ilog2()?;
        let index = range.start >> height;
        range.start += 1 << height;
        Some(Subtree { height, index })
    })
}

/// The hash of such a range.
///
/// # Errors
/// That of `hash_of`.
pub fn range_hash<E>(range: Range<u64>, hash_of: impl FnMut(Subtree) -> Result<Hash, E>) -> Result<Hash, E> {
    Ok(fold(&subtrees(range).map(hash_of).collect::<Result<Vec<_>, E>>()?))
}

/// The root of a tree, from the hash of one entry and its proof. `None` if the proof has the wrong length.
#[must_use]
pub fn root_from_inclusion(leaf: Hash, (index, size): (u64, u64), proof: &[Hash]) -> Option<Hash> {
    let ranges = inclusion_ranges(index, size).filter(|ranges| ranges.len() == proof.len())?;
    Some(ranges.iter().zip(proof).fold(leaf, |own, (range, sibling)| {
        if range.start > index { node_hash(&own, sibling) } else { node_hash(sibling, &own) }
    }))
}

/// Whether a proof shows that a tree begins with an old tree. Each tree is given by its size and its root.
#[must_use]
pub fn is_consistent((old, old_root): (u64, Hash), (size, root): (u64, Hash), proof: &[Hash]) -> bool {
    let Some(ranges) = consistency_ranges(old, size).filter(|ranges| ranges.len() == proof.len()) else {
        return false;
    };
    if old == 0 {
        return old_root == empty_root() && (size > 0 || root == old_root);
    }
    let mut steps = ranges.iter().zip(proof).peekable();
    let shared = steps.next_if(|(range, _)| range.end == old).map_or(old_root, |(_, hash)| *hash);
    let roots = steps.fold((shared, shared), |(before, after), (range, sibling)| match range.start < old {
        true => (node_hash(sibling, &before), node_hash(sibling, &after)),
        false => (before, node_hash(&after, sibling)),
    });
    roots == (old_root, root)
}

/// The hash over complete subtrees of falling heights.
pub(crate) fn fold(hashes: &[Hash]) -> Hash {
    hashes.iter().rev().copied().reduce(|right, left| node_hash(&left, &right)).unwrap_or_else(empty_root)
}

/// Narrows a range of at least two entries to its child with `index`. Returns the other child.
fn descend(within: &mut Range<u64>, index: u64) -> Range<u64> {
    let middle = within.start + (1 << (within.end - within.start - 1).ilog2());
    match index < middle {
        true => middle..std::mem::replace(&mut within.end, middle),
        false => std::mem::replace(&mut within.start, middle)..middle,
    }
}
