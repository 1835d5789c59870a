//! Reads and edits the pages of a key, through the [`PageCache`].
//!
//! An edit is *unsaved* until its command calls [`Keyspace::save_pages`]. Whoever saves pages must also write their header.

use std::cell::RefCell;
use std::ops::Range;

use bytes::Bytes;
use slipring_model::{Error, record_name};

use super::page_cache::{KeyId, PageId};
use super::{CachedPage, KeyChange, Keyspace, PageCache, damaged, name_of};

impl Keyspace<'_> {
    /// A page that the header of the key refers to.
    #[inline]
    pub fn page(&self, key: &Bytes, number: u64) -> Result<Bytes, Error> {
        self.find_page(key, number)?.ok_or_else(damaged)
    }

    /// As [`Keyspace::page`], for a reader that keeps no part of the page. `look` must not use the keyspace.
    #[inline]
    pub fn lend_page<R>(&self, key: &Bytes, number: u64, look: impl FnOnce(&[u8]) -> R) -> Result<R, Error> {
        let cached = self.cached_key(key)?;
        let mut pages = self.pages().borrow_mut();
        let read;
        let page = match cached.and_then(|key| pages.get(key, number)) {
            Some(page) => page.value(),
            None => {
                drop(pages);
                read = self.read_page(key, number)?;
                read.as_deref()
            }
        };
        page.map(look).ok_or_else(damaged)
    }

    #[inline]
    pub(super) fn find_page(&self, key: &Bytes, number: u64) -> Result<Option<Bytes>, Error> {
        let share = |key| self.pages().borrow_mut().get(key, number).map(CachedPage::share);
        self.cached_key(key)?.and_then(share).map_or_else(|| self.read_page(key, number), Ok)
    }

    fn read_page(&self, key: &Bytes, number: u64) -> Result<Option<Bytes>, Error> {
        let name = name_of(key);
        let (page, record) = self.source.page_with_record(&name, number)?;
        let length = page.as_ref().map_or(0, Bytes::len);
        self.cover_with(&self.state.borrow(), length)?;
        let mut pages = self.pages().borrow_mut();
        if pages.has_room(length) {
            pages.insert(&name, number, page.clone(), record);
        }
        Ok(page)
    }

    /// Replaces a range of a page, and shows the page to `look`, which must not use the keyspace. A range beyond its end extends the
    /// page with zeros.
    ///
    /// The edit is in place, unless someone still has the page or a slice of it.
    #[doc(hidden)]
    #[inline]
    pub fn edit_page<R>(
        &self,
        key: &Bytes,
        number: u64,
        replaced: Range<usize>,
        new: &[u8],
        look: impl FnOnce(&[u8]) -> R,
    ) -> Result<R, Error> {
        let id = self.open_page(key, number)?;
        let mut pages = self.pages().borrow_mut();
        pages.edit(id, replaced, new);
        Ok(look(pages.page(id).value().unwrap_or_default()))
    }

    fn open_page(&self, key: &Bytes, number: u64) -> Result<PageId, Error> {
        let cached = self.cached_key(key)?.and_then(|key| self.pages().borrow().find_read(key, number));
        if let Some(id) = cached {
            return Ok(id);
        }
        let name = name_of(key);
        let (page, record) = self.source.page_with_record(&name, number)?;
        Ok(self.pages().borrow_mut().insert(&name, number, page, record))
    }

    /// Replaces or frees a page, as an unsaved edit.
    #[doc(hidden)]
    pub fn replace_page(&self, key: &Bytes, number: u64, page: Option<Bytes>) {
        let mut pages = self.pages().borrow_mut();
        let id = pages.open(&record_name::of_key(key), number);
        pages.put(id, page);
    }

    /// See [`Source::frees_detached`](super::Source::frees_detached).
    #[doc(hidden)]
    pub fn frees_detached(&self) -> bool {
        self.source.frees_detached()
    }

    /// Makes the unsaved edits of a key a part of the transaction.
    #[doc(hidden)]
    pub fn save_pages(&self, key: &Bytes) -> Result<(), Error> {
        if let Some(key) = self.cached_key(key)? {
            self.pages().borrow_mut().save(key);
        }
        self.count_change(0, 0)
    }

    /// Takes back the unsaved edits of a key.
    #[doc(hidden)]
    pub fn revert_unsaved_pages(&self, key: &Bytes) {
        if let Some(key) = self.edited_key(key) {
            self.pages().borrow_mut().revert_unsaved(key);
        }
    }

    /// Writes or removes a page. The caller must also write the header.
    pub fn put_page(&self, key: &Bytes, number: u64, page: Option<Bytes>) -> Result<(), Error> {
        self.replace_page(key, number, page);
        self.save_pages(key)
    }

    /// Takes back all edits of a key, because it is deleted.
    pub(super) fn revert_pages(&self, key: &Bytes) {
        if let Some(key) = self.edited_key(key) {
            self.pages().borrow_mut().revert(key);
        }
    }

    /// Adds the changed pages of a key to its change.
    pub(super) fn add_changed_pages(&self, key: &Bytes, change: &mut KeyChange) {
        let Some(key) = self.edited_key(key) else { return };
        let mut pages = self.pages().borrow_mut();
        let changed = pages.changes(key);
        if self.source_pages.is_some() {
            change.cached_pages = changed;
            return;
        }
        let with_value = |id| (pages.page(id).number(), pages.page_mut(id).share());
        change.pages = changed.into_iter().map(with_value).collect();
    }

    #[inline(always)]
    pub(super) fn pages(&self) -> &RefCell<PageCache> {
        self.source_pages.unwrap_or(&self.own_pages)
    }

    #[inline]
    fn cached_key(&self, key: &Bytes) -> Result<Option<KeyId>, Error> {
        self.with_entry(key, |entry| {
            if entry.cached.is_none() {
                entry.cached = self.pages().borrow().key(&record_name::of_key(key));
            }
            entry.cached
        })
    }

    /// Most transactions edit no page, and need no lookup.
    #[inline]
    fn edited_key(&self, key: &Bytes) -> Option<KeyId> {
        let pages = self.pages().borrow();
        pages.has_edits().then(|| pages.key(&record_name::of_key(key))).flatten()
    }
}
