//! The right edge of a tree. It is enough to add entries, to compute the new root, and to prove the added entries.

use std::collections::BTreeMap;

use crate::tlog::hash::{Hash, node_hash};
use crate::tlog::tree::{self, Subtree};

/// The hashes of the largest complete subtrees of a tree: one for each bit of its size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frontier {
    size: u64,
    hashes: Vec<Hash>,
}

/// A tree with all hashes above its latest entries.
#[derive(Clone, Debug)]
pub struct Extension {
    tree: Frontier,
    known: BTreeMap<Subtree, Hash>,
}

impl Frontier {
    /// A frontier from its parts. `None` if the number of hashes does not fit the size, or the size has 64 bits.
    #[must_use]
    pub fn new(size: u64, hashes: Vec<Hash>) -> Option<Self> {
        (hashes.len() == size.count_ones() as usize && size >> 63 == 0).then_some(Self { size, hashes })
    }

    /// The number of entries.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The hashes, from left to right.
    #[must_use]
    pub fn hashes(&self) -> &[Hash] {
        &self.hashes
    }

    /// The root of the tree.
    #[must_use]
    pub fn root(&self) -> Hash {
        tree::fold(&self.hashes)
    }

    /// Adds the hash of an entry. Calls `completed` with the leaf and with each subtree that ends there.
    pub fn push(&mut self, leaf: Hash, mut completed: impl FnMut(Subtree, Hash)) {
        let mut hash = leaf;
        completed(Subtree { height: 0, index: self.size }, hash);
        for height in 1..=self.size.trailing_ones() {
            hash = node_hash(&self.hashes.pop().expect("each bit of the size has a hash"), &hash);
            completed(Subtree { height, index: self.size >> height }, hash);
        }
        self.hashes.push(hash);
        self.size += 1;
    }
}

impl Extension {
    /// Adds the hashes of some entries to a tree.
    pub fn new(mut tree: Frontier, leaves: impl IntoIterator<Item = Hash>) -> Self {
        let mut known: BTreeMap<_, _> =
            tree::subtrees(0..tree.size).zip(tree.hashes.iter().copied()).collect();
        for leaf in leaves {
            tree.push(leaf, |subtree, hash| _ = known.insert(subtree, hash));
        }
        Self { tree, known }
    }

    /// The tree with these entries.
    #[must_use]
    pub fn tree(&self) -> &Frontier {
        &self.tree
    }

    /// The proof for an added entry. `None` if it needs hashes of earlier entries.
    #[must_use]
    pub fn prove(&self, index: u64) -> Option<Vec<Hash>> {
        let hash_of = |subtree| self.known.get(&subtree).copied().ok_or(());
        let ranges = tree::inclusion_ranges(index, self.tree.size)?;
        ranges.into_iter().map(|range| tree::range_hash(range, hash_of).ok()).collect()
    }
}
