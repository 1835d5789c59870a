//! The undo log of each key in a page cache. It takes back a command that is refused halfway, or a whole transaction.
//!
//! Invariant: a page has a bounded number of undo entries, however often it is edited. A copy of the page covers all later edits.

use std::ops::Range;

use smallvec::SmallVec;

use super::super::ENTRY_BYTES;
use super::{Content, KeyId, PageCache, PageId};

/// After so many undo entries of one command or one transaction, a copy of the page is cheaper than further ones.
const ENTRIES_MAX: u8 = 32;
/// The count of a page that has a copy among its entries.
const COVERED: u8 = u8::MAX;
/// A key keeps the memory for so many entries between transactions.
const ENTRIES_KEPT: usize = 4;

pub(super) struct Undo {
    page: PageId,
    step: Step,
}

enum Step {
    /// Puts `removed` back in place of `inserted`.
    Edit {
        inserted: Range<usize>,
        removed: SmallVec<u8, 24>,
    },
    Whole(Content),
}

/// The number of a page's undo entries, or `COVERED`.
#[derive(Clone, Copy, Default)]
pub(super) struct UndoCounts {
    saved: u8,
    unsaved: u8,
}

impl PageCache {
    /// Ends a transaction whose changes count.
    pub fn commit(&mut self) {
        while let Some(key) = self.edited.pop() {
            let key = self.keys.get_mut(key.0).expect("an edited key has pages");
            for undo in key.undo.drain(..) {
                let page = self.pages.get_mut(undo.page.0).expect("an edited page stays");
                page.undo_counts = UndoCounts::default();
                page.changed_bytes = 0;
            }
            key.undo.shrink_to(ENTRIES_KEPT);
            key.saved = 0;
        }
        self.changed_bytes = 0;
    }

    /// Takes back all edits since the last commit.
    pub fn roll_back(&mut self) {
        while let Some(key) = self.edited.pop() {
            self.revert(key);
            self.key_mut(key).undo.shrink_to(ENTRIES_KEPT);
        }
    }

    /// The bytes of the pages that the transaction has saved, with their names.
    #[inline]
    pub(in crate::keyspace) fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    #[inline]
    pub(in crate::keyspace) fn has_edits(&self) -> bool {
        !self.edited.is_empty()
    }

    /// Makes the unsaved edits of a key a part of the transaction.
    pub(in crate::keyspace) fn save(&mut self, key: KeyId) {
        let key = self.keys.get_mut(key.0).expect("the key is cached");
        let mut kept = key.saved;
        let mut uncovered = SmallVec::<PageId, 4>::new();
        for at in key.saved..key.undo.len() {
            let Some(undo) = key.undo.get(at) else { break };
            let page = self.pages.get_mut(undo.page.0).expect("an edited page stays");
            let bytes = key.name.len() + ENTRY_BYTES + page.content.len();
            self.changed_bytes =
                self.changed_bytes + bytes - std::mem::replace(&mut page.changed_bytes, bytes);
            let counts = &mut page.undo_counts;
            counts.unsaved = 0;
            if counts.saved == COVERED {
                continue;
            }
            counts.saved = if matches!(undo.step, Step::Whole(_)) { COVERED } else { counts.saved + 1 };
            if counts.saved == ENTRIES_MAX {
                uncovered.push(undo.page);
            }
            key.undo.swap(kept, at);
            kept += 1;
        }
        key.undo.truncate(kept);
        // The copy must follow all edits of the command, because the entries before it apply to that very version.
        for id in uncovered {
            let page = self.pages.get_mut(id.0).expect("an edited page stays");
            if std::mem::replace(&mut page.undo_counts.saved, COVERED) != COVERED {
                key.undo.push(Undo { page: id, step: Step::Whole(page.content.share()) });
            }
        }
        key.saved = key.undo.len();
    }

    /// Takes back the unsaved edits of a key.
    pub(in crate::keyspace) fn revert_unsaved(&mut self, key: KeyId) {
        while let Some(undo) =
            self.keys.get_mut(key.0).filter(|key| key.undo.len() > key.saved).and_then(|key| key.undo.pop())
        {
            self.page_mut(undo.page).undo_counts.unsaved = 0;
            self.undo(undo);
        }
    }

    /// Takes back all edits of a key in this transaction.
    pub(in crate::keyspace) fn revert(&mut self, key: KeyId) {
        self.key_mut(key).saved = 0;
        while let Some(undo) = self.key_mut(key).undo.pop() {
            let page = self.page_mut(undo.page);
            page.undo_counts = UndoCounts::default();
            self.changed_bytes -= std::mem::take(&mut page.changed_bytes);
            self.undo(undo);
        }
    }

    /// The pages of a key that the transaction has changed, in the order of their numbers.
    pub(in crate::keyspace) fn changes(&mut self, key: KeyId) -> Vec<PageId> {
        self.revert_unsaved(key);
        let undo = self.keys.get(key.0).map_or(&[][..], |key| &key.undo);
        let mut pages: SmallVec<_, 16> =
            undo.iter().map(|undo| (self.page(undo.page).number, undo.page)).collect();
        pages.sort_unstable_by_key(|(number, _)| *number);
        pages.dedup();
        pages.iter().map(|(_, id)| *id).collect()
    }

    /// Call it before so many bytes replace a range.
    #[inline]
    pub(super) fn note_undo(&mut self, id: PageId, replaced: Range<usize>, length: usize) {
        let page = self.page_mut(id);
        match page.value().and_then(|value| value.get(replaced.clone())) {
            Some(removed) if page.undo_counts.unsaved < ENTRIES_MAX => {
                let inserted = replaced.start..replaced.start + length;
                let step = Step::Edit { inserted, removed: SmallVec::from(removed) };
                page.undo_counts.unsaved += 1;
                self.push_undo(id, step);
            }
            _ => self.note_whole_undo(id),
        }
    }

    /// Call it before any change of a page.
    pub(super) fn note_whole_undo(&mut self, id: PageId) {
        let page = self.page_mut(id);
        if std::mem::replace(&mut page.undo_counts.unsaved, COVERED) != COVERED {
            let step = Step::Whole(page.content.share());
            self.push_undo(id, step);
        }
    }

    #[inline]
    fn push_undo(&mut self, page: PageId, step: Step) {
        let key = self.page(page).key;
        let undo = &mut self.key_mut(key).undo;
        undo.push(Undo { page, step });
        if undo.len() == 1 && self.edited.last() != Some(&key) {
            self.edited.push(key);
        }
    }

    fn undo(&mut self, Undo { page, step }: Undo) {
        match step {
            Step::Edit { inserted, removed } => self.splice(page, inserted, &removed),
            Step::Whole(content) => {
                // The next splice is longer than necessary, which costs less than a copy of the recorder in each entry.
                self.page_mut(page).recorder.begin(0);
                self.set_content(page, content);
            }
        }
    }
}
