//! The one place where pages change. A command edits a page in place, and the cache records how to undo the edit and how to log it.
//!
//! The leader of a shard keeps its cache from one proposal to the next. Any other keyspace has a cache of its own.
//!
//! ```text
//! edit, put --> unsaved --save--> saved --commit--> proposed --note_logged--> as in the log
//!                  |                |
//!            revert_unsaved   revert, roll_back
//! ```
//!
//! Invariant: without its saved and unsaved edits, a cached page equals its record after the last committed transaction.

mod undo;

use std::collections::HashMap;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use foldhash::fast::FixedState;
use slab::Slab;

use super::splice::{Recorder, VALUE_BYTES_MAX};
use undo::{Undo, UndoCounts};

/// The memory of a cached page or key besides its bytes.
const OVERHEAD_BYTES: usize = 256;
/// The room for further entries in a page that is copied for an edit.
const SPARE_BYTES: usize = 96;

/// Pages by their keys and numbers.
#[derive(Default)]
pub struct PageCache {
    /// Both maps are only for lookups, so their order cannot show.
    key_ids: HashMap<Bytes, KeyId, FixedState>,
    page_ids: HashMap<(KeyId, u64), PageId, FixedState>,
    keys: Slab<CachedKey>,
    pages: Slab<CachedPage>,
    /// The keys that the current transaction has edited.
    edited: Vec<KeyId>,
    /// The bytes of the pages that it has saved.
    changed_bytes: usize,
    bytes: usize,
    /// Pages that are only read stay while the cache is smaller.
    bytes_max: usize,
    /// The next page that the CLOCK algorithm looks at.
    hand: usize,
}

/// Identifies a key while the cache has one of its pages.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct KeyId(usize);

/// Identifies a page while it is cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageId(usize);

struct CachedKey {
    name: Bytes,
    page_count: usize,
    undo: Vec<Undo>,
    /// So many of `undo` belong to commands that have saved their edits.
    saved: usize,
}

/// One page in the cache.
pub struct CachedPage {
    key: KeyId,
    number: u64,
    content: Content,
    /// Its record, unless the page was replaced without a read.
    pub record: Option<PageRecord>,
    /// Its place among the changes of the current proposal. Such a page is never evicted.
    pub change: Option<usize>,
    recorder: Recorder,
    undo_counts: UndoCounts,
    /// Its part of `PageCache::changed_bytes`.
    changed_bytes: usize,
    is_used: bool,
}

enum Content {
    Unread,
    Absent,
    /// A reader may still have these bytes.
    Shared(Bytes),
    /// No reader has taken it since its last edit. Searches and edits leave its reference count alone, which spares a CPU cache miss.
    Own(BytesMut),
}

/// What the next change of a page must know about its record.
#[derive(Clone, Copy, Debug, Default)]
pub struct PageRecord {
    /// The revision of the version that every replica has before the next entry, if a splice may refer to it.
    pub base: Option<u64>,
    /// The length of the record; 0 without one.
    pub bytes: usize,
    /// Whether it has a value.
    pub is_live: bool,
    /// A service may have left a cell with a TTL under this name.
    pub expires_at: Option<u64>,
}

impl Content {
    fn of(value: Option<Bytes>) -> Self {
        value.map_or(Self::Absent, Self::Shared)
    }

    fn len(&self) -> usize {
        self.value().map_or(0, <[u8]>::len)
    }

    #[inline]
    fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Unread | Self::Absent => None,
            Self::Shared(value) => Some(value),
            Self::Own(value) => Some(value),
        }
    }

    /// A second reference to the same bytes.
    fn share(&mut self) -> Self {
        match std::mem::replace(self, Self::Unread) {
            Self::Own(value) => *self = Self::Shared(value.freeze()),
            other => *self = other,
        }
        match self {
            Self::Unread => Self::Unread,
            Self::Shared(value) => Self::Shared(value.clone()),
            Self::Absent | Self::Own(_) => Self::Absent,
        }
    }
}

impl CachedPage {
    /// Its number within its key.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Its bytes, unless it was freed.
    #[must_use]
    #[inline]
    pub fn value(&self) -> Option<&[u8]> {
        self.content.value()
    }

    /// The same bytes, for a reader that keeps them. The next edit copies the page if that reader still has them.
    pub fn share(&mut self) -> Option<Bytes> {
        if let Content::Shared(value) = self.content.share() { Some(value) } else { None }
    }

    /// Appends the splice that leads from the version `base` of its record to its value.
    pub fn encode_splice(&self, base: u64, out: &mut Vec<u8>) {
        self.recorder.encode(base, self.value().unwrap_or_default(), out);
    }

    /// Replaces a range by `new`. The bytes move only if a reader still has them.
    fn splice(&mut self, replaced: Range<usize>, new: &[u8]) {
        let old_length = self.content.len();
        let length = old_length - replaced.len() + new.len();
        let old = match std::mem::replace(&mut self.content, Content::Absent) {
            Content::Own(page) => Ok(page),
            Content::Shared(page) => page.try_into_mut(),
            Content::Absent | Content::Unread => Err(Bytes::new()),
        };
        let mut page = match old {
            Ok(page) if page.capacity() >= length => page,
            Ok(page) => copy_for_edits(&page, length),
            Err(shared) => copy_for_edits(&shared, length),
        };
        let end = replaced.start + new.len();
        if end != replaced.end {
            page.resize(length.max(old_length), 0);
            page.copy_within(replaced.end..old_length, end);
            page.truncate(length);
        }
        page.get_mut(replaced.start..end).expect("the page has grown").copy_from_slice(new);
        self.recorder.note_edit(replaced, new.len());
        self.content = Content::Own(page);
    }
}

fn copy_for_edits(page: &[u8], length: usize) -> BytesMut {
    let mut copy = BytesMut::with_capacity(length.max(page.len()) + SPARE_BYTES);
    copy.extend_from_slice(page);
    // A buffer that was split has its reference count already. Otherwise each later edit would allocate a new one.
    drop(copy.split_to(0));
    copy
}

impl PageCache {
    /// Its memory, about.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the size up to which pages stay that were only read, and evicts pages until an eighth of it is free.
    ///
    /// # Panics
    /// A transaction has edits.
    pub fn limit(&mut self, bytes_max: usize) {
        assert!(self.edited.is_empty(), "a transaction relies on its keys and pages");
        self.bytes_max = bytes_max;
        // The first lap may only clear the marks of use.
        for _ in 0..2 * self.pages.capacity() {
            if self.bytes <= bytes_max - bytes_max / 8 {
                break;
            }
            self.hand = (self.hand + 1) % self.pages.capacity();
            if let Some(page) = self.pages.get_mut(self.hand)
                && page.change.is_none()
                && !std::mem::take(&mut page.is_used)
            {
                self.forget(PageId(self.hand));
            }
        }
        // One large command can leave tables for a million pages.
        if self.pages.capacity() * OVERHEAD_BYTES > 4 * bytes_max.max(self.bytes) {
            let pinned = self.pages.iter().any(|(_, page)| page.change.is_some());
            if !pinned {
                *self = Self { bytes_max, ..Self::default() };
            }
        }
    }

    /// Finds a page of the key with this header.
    #[must_use]
    pub fn find(&self, header: &[u8], number: u64) -> Option<PageId> {
        self.page_ids.get(&(self.key(header)?, number)).copied()
    }

    /// A cached page.
    #[must_use]
    pub fn page(&self, id: PageId) -> &CachedPage {
        self.pages.get(id.0).expect("the page is cached")
    }

    /// The same, for the facts about its record.
    pub fn page_mut(&mut self, id: PageId) -> &mut CachedPage {
        self.pages.get_mut(id.0).expect("the page is cached")
    }

    /// Notes that an entry contains the value of a page with this revision. Its next splice begins there.
    pub fn note_logged(&mut self, id: PageId, revision: u64) {
        let page = self.page_mut(id);
        page.change = None;
        match (page.content.value(), &mut page.record) {
            (Some(value), Some(record)) if value.len() <= VALUE_BYTES_MAX => {
                record.base = Some(revision);
                page.recorder.begin(value.len());
            }
            _ => self.forget(id),
        }
    }

    /// Drops a page without edits, as when its record changes in another way.
    pub fn forget(&mut self, id: PageId) {
        let page = self.pages.remove(id.0);
        self.page_ids.remove(&(page.key, page.number));
        self.bytes -= OVERHEAD_BYTES + page.content.len();
        let key = self.key_mut(page.key);
        assert!(key.undo.is_empty(), "an undo entry needs its page");
        key.page_count -= 1;
        if key.page_count == 0 {
            let key = self.keys.remove(page.key.0);
            self.key_ids.remove(&key.name);
            self.bytes -= OVERHEAD_BYTES + key.name.len();
        }
    }

    #[inline]
    pub(super) fn key(&self, header: &[u8]) -> Option<KeyId> {
        self.key_ids.get(header).copied()
    }

    /// A page whose value the cache knows. It counts as used.
    #[inline]
    pub(super) fn get(&mut self, key: KeyId, number: u64) -> Option<&mut CachedPage> {
        let page = self.page_mut(*self.page_ids.get(&(key, number))?);
        page.is_used = true;
        (!matches!(page.content, Content::Unread)).then_some(page)
    }

    /// Whether a page of this length may stay after a read.
    pub(super) fn has_room(&self, length: usize) -> bool {
        length <= VALUE_BYTES_MAX && self.bytes + length < self.bytes_max
    }

    /// Adds a page as its source has it.
    pub(super) fn insert(
        &mut self,
        header: &[u8],
        number: u64,
        value: Option<Bytes>,
        record: PageRecord,
    ) -> PageId {
        let id = self.open(header, number);
        let length = value.as_ref().map_or(0, Bytes::len);
        self.set_content(id, Content::of(value));
        let page = self.page_mut(id);
        page.record = Some(record);
        page.recorder.begin(if record.base.is_some() { length } else { 0 });
        id
    }

    /// Finds a page, or adds it unread.
    pub(super) fn open(&mut self, header: &[u8], number: u64) -> PageId {
        let key = self.key(header).unwrap_or_else(|| {
            // A slice would keep a client's whole input buffer in memory.
            let name = Bytes::copy_from_slice(header);
            self.bytes += OVERHEAD_BYTES + name.len();
            let key = CachedKey { name: name.clone(), page_count: 0, undo: Vec::new(), saved: 0 };
            let id = KeyId(self.keys.insert(key));
            self.key_ids.insert(name, id);
            id
        });
        if let Some(id) = self.page_ids.get(&(key, number)) {
            return *id;
        }
        let id = PageId(self.pages.insert(CachedPage {
            key,
            number,
            content: Content::Unread,
            record: None,
            change: None,
            recorder: Recorder::default(),
            undo_counts: UndoCounts::default(),
            changed_bytes: 0,
            is_used: true,
        }));
        self.page_ids.insert((key, number), id);
        self.key_mut(key).page_count += 1;
        self.bytes += OVERHEAD_BYTES;
        id
    }

    /// Finds a page whose value the cache knows.
    #[inline]
    pub(super) fn find_read(&self, key: KeyId, number: u64) -> Option<PageId> {
        let id = *self.page_ids.get(&(key, number))?;
        (!matches!(self.page(id).content, Content::Unread)).then_some(id)
    }

    /// Replaces a range of a page that was read. A range beyond the end extends the page with zeros first.
    pub(super) fn edit(&mut self, id: PageId, mut replaced: Range<usize>, mut new: &[u8]) {
        let length = self.page(id).content.len();
        if replaced.end > length {
            self.note_undo(id, length..length, replaced.end - length);
            self.splice(id, length..length, &vec![0; replaced.end - length]);
            self.page_mut(id).recorder.note_zeros(length..replaced.end);
        }
        // An entry of an inner node usually changes only in its count.
        let old = self.page(id).value().and_then(|value| value.get(replaced.clone())).unwrap_or_default();
        let (prefix, suffix) = super::splice::common_ends(old, new);
        replaced = replaced.start + prefix..replaced.end - suffix;
        new = new.get(prefix..new.len() - suffix).unwrap_or_default();
        if !replaced.is_empty() || !new.is_empty() {
            self.note_undo(id, replaced.clone(), new.len());
            self.splice(id, replaced, new);
        }
    }

    /// Replaces or frees a whole page.
    pub(super) fn put(&mut self, id: PageId, value: Option<Bytes>) {
        self.note_whole_undo(id);
        let page = self.page_mut(id);
        match (page.content.value(), &value) {
            // After a split, one half of a node stays where it was.
            (Some(old), Some(new)) if old.len().max(new.len()) <= VALUE_BYTES_MAX => {
                let (prefix, suffix) = super::splice::common_ends(old, new);
                page.recorder.note_edit(prefix..old.len() - suffix, new.len() - prefix - suffix);
            }
            _ => page.recorder.begin(0),
        }
        self.set_content(id, Content::of(value));
    }

    #[inline]
    fn splice(&mut self, id: PageId, replaced: Range<usize>, new: &[u8]) {
        self.bytes = self.bytes + new.len() - replaced.len();
        self.page_mut(id).splice(replaced, new);
    }

    fn set_content(&mut self, id: PageId, content: Content) {
        self.bytes += content.len();
        let before = std::mem::replace(&mut self.page_mut(id).content, content);
        self.bytes -= before.len();
    }

    fn key_mut(&mut self, id: KeyId) -> &mut CachedKey {
        self.keys.get_mut(id.0).expect("a key stays while it has pages")
    }
}

#[cfg(test)]
mod tests;
