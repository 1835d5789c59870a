//! A list: one tree with empty keys.

use std::ops::Range;

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::Kind;
use slipring_service::keyspace::Keyspace;
use slipring_service::keyspace::Operand::{Number, Texts};
use slipring_service::varint::put_sized;
use smallvec::SmallVec;

use crate::fault::Done;
use crate::node::Entry;
use crate::pages::Pages;
use crate::tree::Tree;

pub(crate) struct List<'k> {
    pub(crate) pages: Pages<'k>,
    tree: Tree,
}

impl<'k> List<'k> {
    pub(crate) fn open(keys: &'k Keyspace<'k>, key: &Bytes) -> Done<Self> {
        let (pages, mut header) = Pages::open(keys, key, Kind::List)?;
        Ok(Self { pages, tree: Tree::take(&mut header)? })
    }

    pub(crate) fn save(&mut self, event: &'static str) -> Result<(), Error> {
        self.pages.save((self.len() > 0).then(|| Tree::header(&[&self.tree, &Tree::default()], &[])), event)
    }

    pub(crate) fn len(&self) -> usize {
        self.tree.len()
    }

    /// The ranks of up to `count` elements at one end.
    pub(crate) fn end(&self, is_left: bool, count: usize) -> Range<usize> {
        if is_left { 0..count.min(self.len()) } else { self.len().saturating_sub(count)..self.len() }
    }

    /// Visits elements until the visitor returns `false`.
    pub(crate) fn each(
        &self,
        ranks: Range<usize>,
        is_reversed: bool,
        mut visit: impl FnMut(&[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.tree.each(&self.pages, ranks, is_reversed, &mut |_, element| visit(element))
    }

    pub(crate) fn at(&self, rank: usize) -> Result<Option<Bytes>, Error> {
        Ok(self.tree.at(&self.pages, rank)?.map(|(_, element)| element))
    }

    pub(crate) fn splice<'e>(
        &mut self,
        ranks: Range<usize>,
        new: impl IntoIterator<Item = &'e Bytes>,
    ) -> Result<(), Error> {
        let new: SmallVec<Entry<'_>, 2> = new.into_iter().map(|element| (&[][..], &element[..])).collect();
        // A moved element comes from the store, so no pool of clients has limited it.
        self.pages.keys.prepare_changes(new.iter().map(|(_, element)| element.len()).sum())?;
        if self.pages.keys.records_edits && !(ranks.is_empty() && new.is_empty()) {
            let mut inserted = Vec::new();
            for (_, element) in &new {
                put_sized(&mut inserted, element);
            }
            let index = Number(ranks.start as u64);
            let removed = Number(ranks.len() as u64);
            self.pages.note_edit(
                "splice",
                &[("index", index), ("removed", removed), ("inserted", Texts(&inserted))],
            );
        }
        self.tree.splice(&mut self.pages, ranks, &new)
    }
}
