//! Exchanges: two replicas of a partition find the cells in which they differ.
//!
//! Where their trees differ, one replica sends pages
//! of keys and digests. The other replies with the keys that it wants and with the cells that the first one
//! lacks. Cells merge, so an exchange may run at any time, run twice, or break off.

use std::cmp::Ordering;

use slipring_model::Position;

/// A key of a page and the digest of its cell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageEntry<K> {
    /// The key's position. Pages are ordered by position, then key.
    pub position: Position,
    /// The key.
    pub key: K,
    /// The digest of its cell.
    pub digest: u64,
}

/// The differences between two pages over the same range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison<K> {
    /// Keys of the remote page that are absent or different here.
    pub wanted: Vec<K>,
    /// Keys of the local page that are absent or different on the remote replica.
    pub unknown_there: Vec<K>,
}

/// Compares a remote page with a local one. Both are ordered by position, then key.
#[must_use]
pub fn compare<K: AsRef<[u8]> + Clone>(theirs: &[PageEntry<K>], ours: &[PageEntry<K>]) -> Comparison<K> {
    let mut found = Comparison { wanted: Vec::new(), unknown_there: Vec::new() };
    let (mut theirs, mut ours) = (theirs.iter().peekable(), ours.iter().peekable());
    loop {
        let order = match (theirs.peek(), ours.peek()) {
            (None, None) => return found,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(left), Some(right)) => {
                (left.position, left.key.as_ref()).cmp(&(right.position, right.key.as_ref()))
            }
        };
        let left = if order.is_le() { theirs.next() } else { None };
        let right = if order.is_ge() { ours.next() } else { None };
        if left.map(|entry| entry.digest) != right.map(|entry| entry.digest) {
            found.wanted.extend(left.map(|entry| entry.key.clone()));
            found.unknown_there.extend(right.map(|entry| entry.key.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn page(cells: &BTreeMap<u8, u64>) -> Vec<PageEntry<Vec<u8>>> {
        let entry = |(key, digest): (&u8, &u64)| PageEntry {
            position: Position(u64::from(*key / 3)),
            key: vec![*key],
            digest: *digest,
        };
        cells.iter().map(entry).collect()
    }

    proptest! {
        #[test]
        fn exchange_finds_exactly_the_differing_cells(
            theirs in proptest::collection::btree_map(0..12_u8, 0..3_u64, 0..12),
            ours in proptest::collection::btree_map(0..12_u8, 0..3_u64, 0..12),
        ) {
            let found = compare(&page(&theirs), &page(&ours));
            let differs = |mine: &BTreeMap<u8, u64>, other: &BTreeMap<u8, u64>| -> Vec<Vec<u8>> {
                mine.iter().filter(|(key, digest)| other.get(*key) != Some(*digest)).map(|(key, _)| vec![*key]).collect()
            };
            prop_assert_eq!(found.wanted, differs(&theirs, &ours));
            prop_assert_eq!(found.unknown_there, differs(&ours, &theirs));
        }
    }
}
