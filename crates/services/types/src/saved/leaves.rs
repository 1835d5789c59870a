//! Finds the ranks at which two versions of a tree may differ, from their inner nodes and the numbers of the changed pages.
//!
//! A leaf can change while its parent stays the same, so all inner nodes are read. That is about one page for a thousand elements.

use std::collections::BTreeSet;
use std::ops::Range;

use slipring_model::Error;
use slipring_service::keyspace::damaged;

use crate::node::{children, height};
use crate::pages::Pages;
use crate::tree::Tree;

/// Some ranks of the old version, and the ranks of the new version that have taken their place.
pub(super) struct Replacement {
    pub(super) old: Range<usize>,
    pub(super) new: Range<usize>,
}

/// The leaves of a tree, in their order.
pub(super) struct Leaves(Vec<Leaf>);

struct Leaf {
    /// `None` for the root, which is no page.
    page: Option<u64>,
    count: usize,
}

impl Leaves {
    pub(super) fn of(pages: &Pages<'_>, tree: &Tree) -> Result<Self, Error> {
        let mut leaves = Self(Vec::new());
        leaves.add(pages, tree.root(), Leaf { page: None, count: tree.len() })?;
        Ok(leaves)
    }

    /// The replacements that lead from an old version to this one, in the order of their ranks.
    pub(super) fn since(&self, old: &Self, changed_pages: &BTreeSet<u64>) -> Result<Vec<Replacement>, Error> {
        // A leaf that joins a tree is written, so each unchanged one is in the old version too, and in the same order.
        let mut old_leaves = old.0.iter();
        let mut replacements = Vec::new();
        let mut next = Replacement { old: 0..0, new: 0..0 };
        for leaf in &self.0 {
            if leaf.page.is_none_or(|page| changed_pages.contains(&page)) {
                next.new.end += leaf.count;
                continue;
            }
            loop {
                match old_leaves.next().ok_or_else(damaged)? {
                    same if same.page == leaf.page => break,
                    replaced => next.old.end += replaced.count,
                }
            }
            let after = |ranks: &Range<usize>| ranks.end + leaf.count..ranks.end + leaf.count;
            let following = Replacement { old: after(&next.old), new: after(&next.new) };
            replacements.extend(Some(std::mem::replace(&mut next, following)).filter(Replacement::has_ranks));
        }
        next.old.end += old_leaves.map(|replaced| replaced.count).sum::<usize>();
        replacements.extend(Some(next).filter(Replacement::has_ranks));
        Ok(replacements)
    }

    /// `itself` stands for the node if that is a leaf.
    fn add(&mut self, pages: &Pages<'_>, node: &[u8], itself: Leaf) -> Result<(), Error> {
        if height(node) == 0 {
            self.0.push(itself);
        }
        for child in children(node)? {
            let leaf = Leaf { page: Some(child.page), count: child.count };
            if height(node) == 1 {
                self.0.push(leaf);
            } else {
                let page = pages.get(child.page)?;
                if height(&page) >= height(node) {
                    return Err(damaged());
                }
                self.add(pages, &page, leaf)?;
            }
        }
        Ok(())
    }
}

impl Replacement {
    fn has_ranks(&self) -> bool {
        !self.old.is_empty() || !self.new.is_empty()
    }
}
