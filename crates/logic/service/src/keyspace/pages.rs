//! Reads and edits the pages of a key, in a [`Table`].
//!
//! An edit is *unsaved* until its command calls [`Keyspace::save_pages`]. Whoever saves pages must also write their header.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use parking_lot::MutexGuard;
use slipring_model::{Error, Position, Together, planted};

use super::table::{KeyPages, Page, PagePlace};
use super::{Entry, Home, KeyChange, Keyspace, PagedString, State, Table, damaged};

impl Keyspace<'_> {
    /// A page that the header of the key refers to.
    #[inline]
    pub fn page(&self, key: &Bytes, number: u64) -> Result<Bytes, Error> {
        self.find_page(key, number)?.ok_or_else(damaged)
    }

    /// As [`Keyspace::page`], for a reader that keeps no part of the page. `look` must not use the keyspace.
    #[inline]
    pub fn lend_page<R>(&self, key: &Bytes, number: u64, look: impl FnOnce(&[u8]) -> R) -> Result<R, Error> {
        let lent = self.with_page(key, number, |table, pages, place| match table.page(pages, place) {
            Some(page) => Ok(page.value().map(look)),
            None => Err(look),
        })?;
        let result = match lent {
            Ok(result) => result,
            Err(look) => self.read_page(key, number)?.as_deref().map(look),
        };
        result.ok_or_else(damaged)
    }

    #[inline]
    pub(super) fn find_page(&self, key: &Bytes, number: u64) -> Result<Option<Bytes>, Error> {
        let shared =
            self.with_page(key, number, |table, pages, place| table.page(pages, place).map(Page::share))?;
        shared.map_or_else(|| self.read_page(key, number), Ok)
    }

    fn read_page(&self, key: &Bytes, number: u64) -> Result<Option<Bytes>, Error> {
        let mut page = self.load_page(key, number)?;
        let value = page.share();
        let length = value.as_ref().map_or(0, Bytes::len);
        self.cover_with(&self.state.borrow(), length)?;
        self.with_page(key, number, |table, _, place| {
            if page.record.is_some() && table.has_room(length) {
                table.cache_page(place, page);
            }
        })?;
        Ok(value)
    }

    /// Replaces a range of a page, and shows the page to `look`, which must not use the keyspace. A range beyond its end extends the
    /// page with zeros.
    ///
    /// The edit is in place, unless someone still has the page or a slice of it.
    #[inline]
    pub fn edit_page<R>(
        &self,
        key: &Bytes,
        number: u64,
        replaced: Range<usize>,
        new: &[u8],
        look: impl FnOnce(&[u8]) -> R,
    ) -> Result<R, Error> {
        let edited =
            self.with_page(key, number, |table, pages, place| match table.find_page(pages, place) {
                Some(row) => Ok(look(table.edit(pages, row, number, replaced.clone(), new))),
                None => Err(look),
            })?;
        edited.or_else(|look| {
            let page = self.load_page(key, number)?;
            self.with_page(key, number, |table, pages, place| {
                let row = table.add_page(pages, place, page);
                look(table.edit(pages, row, number, replaced, new))
            })
        })
    }

    fn load_page(&self, key: &Bytes, number: u64) -> Result<Page, Error> {
        let home = self.state.borrow_mut().keys.get_mut(key).and_then(|entry| entry.home.clone());
        let owner =
            home.filter(|home| home.contains(number)).map_or_else(|| self.name_of(key), |home| home.object);
        self.source.load_page(&owner, number)
    }

    /// Replaces or frees a page of a key that the command has read, as an unsaved edit.
    pub fn replace_page(&self, key: &Bytes, number: u64, page: Option<Bytes>) {
        if !PagedString::is_page(number) {
            self.provide_home(key);
        }
        let state = &mut *self.state.borrow_mut();
        let entry = state.keys.get_mut(key).expect("a command reads a header before it changes a page");
        entry.with_page(self.together, key, number, |pages, place| self.table().replace(pages, place, page));
    }

    /// Creates an object for the first page of a collection or a long string.
    pub(super) fn provide_home(&self, key: &Bytes) {
        let State { keys, objects, .. } = &mut *self.state.borrow_mut();
        if let Some(entry) = keys.get_mut(key).filter(|entry| entry.home.is_none() && !entry.lacks_home)
            && self.source.has_objects()
        {
            entry.set_home(Some(Home::new(self.together.position(key), self.source.revision(), *objects)));
            *objects += 1;
        }
    }

    /// Gives the pages of a key to an absent key. Returns `false` if they must be copied instead.
    ///
    /// The caller must then write the header of `to`, and delete `from`.
    pub fn hand_over_pages(&self, from: &Bytes, to: &Bytes) -> Result<bool, Error> {
        if !self.with_entry(from, |entry| entry.home.as_ref().is_some_and(|home| home.unmoved.is_none()))? {
            return Ok(false);
        }
        let (home, pages, string) = self.with_entry(from, |entry| {
            (entry.set_home(None), std::mem::take(&mut entry.pages), entry.take_renamed_string())
        })?;
        self.with_entry(to, |entry| {
            entry.set_home(home);
            entry.pages = pages;
            entry.string = string;
            // Planted bug: a renamed collection leaves its object to the old key.
            entry.claims_object &= !planted("RenameKeepsOwner");
        })?;
        Ok(true)
    }

    /// See [`Source::frees_detached`](super::Source::frees_detached).
    pub fn frees_detached(&self) -> bool {
        self.source.frees_detached()
    }

    /// See [`Source::packs_collections`](super::Source::packs_collections). If keys merge, pages never leave the node's memory.
    pub fn packs_collections(&self) -> bool {
        self.merges || self.source.packs_collections()
    }

    /// Makes the unsaved edits of a key a part of the transaction.
    pub fn save_pages(&self, key: &Bytes) -> Result<(), Error> {
        self.with_entry(key, |entry| {
            let mut table = self.table();
            table.save(&mut entry.pages);
            self.saved_page_bytes.set(table.saved_bytes());
        })?;
        self.count_change(0, 0)
    }

    /// Takes back the unsaved edits of a key.
    pub fn revert_unsaved_pages(&self, key: &Bytes) {
        let state = &mut *self.state.borrow_mut();
        let Some(entry) = state.keys.get_mut(key) else { return };
        self.table().revert_unsaved(&mut entry.pages);
        // The command would have created the key.
        if entry.header.is_none() {
            entry.set_home(None);
        }
    }

    /// Writes or removes a page. The caller must also write the header.
    pub fn put_page(&self, key: &Bytes, number: u64, page: Option<Bytes>) -> Result<(), Error> {
        self.with_entry(key, |_| ())?;
        self.replace_page(key, number, page);
        self.save_pages(key)
    }

    /// Takes back all edits of a key, because it is deleted.
    pub(super) fn revert_pages(&self, pages: KeyPages) {
        if !pages.is_empty() {
            let mut table = self.table();
            table.revert(pages);
            self.saved_page_bytes.set(table.saved_bytes());
        }
    }

    /// Adds the changed pages of a key to its change.
    pub(super) fn add_changed_pages(&self, pages: &mut KeyPages, change: &mut KeyChange) {
        if pages.is_empty() {
            return;
        }
        let mut table = self.table();
        let changed = table.changed_pages(pages);
        if self.source_table.is_some() {
            change.edited_pages = changed;
        } else {
            change.pages = changed.into_iter().map(|(number, row)| (number, table.share_page(row))).collect();
        }
    }

    /// Others lock the table of a shard only briefly, unless they take a checkpoint.
    #[inline(always)]
    pub(super) fn table(&self) -> MutexGuard<'_, Table> {
        let table = self.source_table.unwrap_or_else(|| self.own_table.get_or_init(Box::default));
        table.try_lock().unwrap_or_else(|| self.source.wait_for(table))
    }

    #[inline(always)]
    fn with_page<R>(
        &self,
        key: &Bytes,
        number: u64,
        visit: impl FnOnce(&mut Table, &mut KeyPages, PagePlace<'_>) -> R,
    ) -> Result<R, Error> {
        self.with_entry(key, |entry| {
            entry.with_page(self.together, key, number, |pages, place| visit(&mut self.table(), pages, place))
        })
    }
}

impl Entry {
    /// A page belongs to the object of its key, unless that has none or the page has yet to move there.
    #[inline(always)]
    fn with_page<R>(
        &mut self,
        together: &Together,
        key: &[u8],
        number: u64,
        visit: impl FnOnce(&mut KeyPages, PagePlace<'_>) -> R,
    ) -> R {
        let (owner, position) = match self.home.as_ref().filter(|home| home.contains(number)) {
            Some(home) => (Cow::Borrowed(&home.object[..]), &mut self.object_position),
            None => (together.name(key), &mut self.position),
        };
        let position = *position.get_or_insert_with(|| Position::of(&owner));
        visit(&mut self.pages, PagePlace::new(&owner, position, number))
    }

    /// Returns the former home.
    fn set_home(&mut self, home: Option<Home>) -> Option<Home> {
        self.object_position = None;
        self.pages.change_owner();
        self.claims_object = home.is_some();
        std::mem::replace(&mut self.home, home)
    }
}
