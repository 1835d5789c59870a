//! A stream: a tree of entries by their ids, and a tree with all state of its consumer groups and producers.

pub(crate) mod groups;
mod id;
pub(crate) mod producers;
mod schemas;

use std::ops::Range;

use bytes::{Buf, Bytes};
use slipring_model::Error;
use slipring_service::Kind;
use slipring_service::keyspace::Operand::{Number, StreamId, Texts};
use slipring_service::keyspace::{Keyspace, damaged};
use slipring_service::varint::{put_sized, put_varint, take_varint};

pub(crate) use id::Id;
pub(crate) use schemas::EntryFields;
use schemas::Schemas;

use crate::encoding::{NUMBER_BYTES_MAX, fields};
use crate::fault::Done;
use crate::pages::Pages;
use crate::tree::Tree;

pub(crate) struct Stream<'k> {
    pub(crate) pages: Pages<'k>,
    entries: Tree,
    groups: Tree,
    pub(crate) last_id: Id,
    pub(crate) max_deleted_id: Id,
    pub(crate) entries_added: u64,
    /// The number of the next group or consumer.
    next_number: u64,
    /// The amount by which `XSETID` has lowered `entries_added`, modulo 2^64. The header ends before it, if it is 0 and there are no schemas.
    uncounted: u64,
    schemas: Schemas,
}

/// Differs after each addition or removal of entries, and after no other change of their stream.
#[derive(PartialEq, Eq)]
pub(crate) struct EntriesVersion {
    root: Vec<u8>,
    len: usize,
    /// An addition and a removal together may leave the root as it was.
    additions: u64,
}

impl EntriesVersion {
    pub(crate) fn of(header: Bytes) -> Result<Self, Error> {
        let ([_format, _next_page], trees) = fields(&header)?;
        let mut rest = header.slice_ref(trees);
        let entries = Tree::take(&mut rest)?;
        let _groups = Tree::take(&mut rest)?;
        let ([.., entries_added, _next_number], mut rest) = fields::<6>(&rest)?;
        let additions = entries_added.wrapping_add(take_varint(&mut rest).unwrap_or(0));
        Ok(Self { root: entries.root().to_vec(), len: entries.len(), additions })
    }
}

impl<'k> Stream<'k> {
    pub(crate) fn open(keys: &'k Keyspace<'k>, key: &Bytes) -> Done<Self> {
        let (pages, mut header) = Pages::open(keys, key, Kind::Stream)?;
        let mut entries = Tree::take(&mut header)?;
        entries.pack_small_root(true);
        let groups = Tree::take(&mut header)?;
        let ([ms, sequence, deleted_ms, deleted_sequence, entries_added, next_number], mut rest) =
            if pages.exists { fields(&header)? } else { Default::default() };
        let uncounted = if rest.is_empty() { 0 } else { take_varint(&mut rest).ok_or_else(damaged)? };
        let (last_id, max_deleted_id) = (Id(ms, sequence), Id(deleted_ms, deleted_sequence));
        header.advance(header.len() - rest.len());
        let schemas = Schemas::new(header);
        Ok(Self {
            pages,
            entries,
            groups,
            last_id,
            max_deleted_id,
            entries_added,
            next_number,
            uncounted,
            schemas,
        })
    }

    /// A stream stays even if it is empty.
    pub(crate) fn save(&mut self, event: &'static str) -> Result<(), Error> {
        let (last, deleted) = (self.last_id, self.max_deleted_id);
        let numbers = [last.0, last.1, deleted.0, deleted.1, self.entries_added, self.next_number];
        let mut header = Tree::header(&[&self.entries, &self.groups], &numbers);
        // No entry refers to the schemas of an empty stream.
        let schemas = if self.len() == 0 { &[] } else { self.schemas.stored() };
        if self.uncounted != 0 || !schemas.is_empty() {
            put_varint(&mut header, self.uncounted);
            header.extend_from_slice(schemas);
        }
        if self.len() == 0 && matches!(event, "xdel" | "xtrim") {
            self.pages.keys.note_emptied(&self.pages.key)?;
        }
        self.pages.save(Some(header), event)
    }

    pub(crate) fn set_entries_added(&mut self, count: u64) {
        self.uncounted = self.uncounted.wrapping_add(self.entries_added).wrapping_sub(count);
        self.entries_added = count;
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Adds an entry after all others. `words` are its fields and values in turn.
    pub(crate) fn add(&mut self, id: Id, words: &[Bytes]) -> Result<(), Error> {
        if self.pages.keys.records_edits {
            self.pages
                .note_edit("add", &[("id", StreamId(id.0, id.1)), ("fields", Texts(&plain_fields(words)))]);
        }
        let packed = self.pages.may_pack.then(|| self.schemas.pack(words)).flatten();
        let value = packed.unwrap_or_else(|| plain_fields(words));
        (self.last_id, self.entries_added) = (id, self.entries_added + 1);
        self.entries.splice(&mut self.pages, self.entries.len()..self.entries.len(), &[(&id.key(), &value)])
    }

    /// Deletes an entry. Returns whether it existed.
    pub(crate) fn remove(&mut self, id: Id) -> Result<bool, Error> {
        let has_existed = self.trim_entry(id)?;
        if has_existed {
            self.max_deleted_id = self.max_deleted_id.max(id);
        }
        Ok(has_existed)
    }

    /// As [`Self::remove`], but as a part of a trim, which Redis does not note in `max_deleted_id`.
    pub(crate) fn trim_entry(&mut self, id: Id) -> Result<bool, Error> {
        let has_existed = self.entries.remove(&mut self.pages, &id.key())?.is_some();
        if has_existed {
            self.pages.note_edit("remove", &[("id", StreamId(id.0, id.1))]);
        }
        Ok(has_existed)
    }

    /// Deletes the first entries.
    pub(crate) fn trim(&mut self, count: usize) -> Result<(), Error> {
        if count > 0 {
            self.pages.note_edit("trim", &[("removed", Number(count as u64))]);
        }
        self.entries.splice(&mut self.pages, 0..count, &[])
    }

    /// Notes the edit of a command that has set the ids directly.
    pub(crate) fn note_ids(&mut self) {
        let Self { last_id: last, max_deleted_id: max_deleted, entries_added, .. } = *self;
        let operands = [
            ("last_id", StreamId(last.0, last.1)),
            ("max_deleted_id", StreamId(max_deleted.0, max_deleted.1)),
            ("entries_added", Number(entries_added)),
        ];
        self.pages.note_edit("set_ids", &operands);
    }

    /// The ranks of the entries from one id to another, both included.
    pub(crate) fn between(&self, first: Id, last: Id) -> Result<Range<usize>, Error> {
        let start = self.entries.rank(&self.pages, &first.key())?;
        let end =
            if last == Id::MAX { self.len() } else { self.entries.rank_after(&self.pages, &last.key())? };
        Ok(start..end.max(start))
    }

    /// The ranks of the entries after an id.
    pub(crate) fn after(&self, id: Id) -> Result<Range<usize>, Error> {
        Ok(self.entries.rank_after(&self.pages, &id.key())?..self.len())
    }

    /// The stored fields of an entry, for [`Self::fields_of`].
    pub(crate) fn get(&self, id: Id) -> Result<Option<Bytes>, Error> {
        Ok(self.entries.seek(&self.pages, &id.key())?.value)
    }

    pub(crate) fn fields_of<'e>(&'e self, stored: &'e [u8]) -> Result<EntryFields<'e>, Error> {
        self.schemas.fields_of(stored)
    }

    /// Visits the entries of some ranks.
    pub(crate) fn each(
        &self,
        ranks: Range<usize>,
        is_reversed: bool,
        mut visit: impl FnMut(Id, EntryFields<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.entries.each(&self.pages, ranks, is_reversed, &mut |key, stored| {
            visit(Id::of_key(key), self.fields_of(stored)?).map(|()| true)
        })
    }

    /// The id of the entry with a rank. Zero if there is none.
    pub(crate) fn id_at(&self, rank: usize) -> Result<Id, Error> {
        Ok(self.entries.at(&self.pages, rank)?.map_or(Id::MIN, |(key, _)| Id::of_key(&key)))
    }

    /// Whether an entry with this id or a later one may have been deleted.
    pub(crate) fn has_gaps_from(&self, id: Id) -> bool {
        self.len() > 0 && self.max_deleted_id != Id::MIN && id <= self.max_deleted_id
    }

    /// The number of entries that were ever added up to an id, if it can be known.
    pub(crate) fn added_up_to(&self, id: Id) -> Result<Option<u64>, Error> {
        if self.entries_added == 0 || id == self.last_id || self.len() == 0 && id <= self.last_id {
            return Ok(Some(self.entries_added));
        }
        let first = self.id_at(0)?;
        let is_whole = self.max_deleted_id == Id::MIN || self.max_deleted_id < first;
        let trimmed = self.entries_added.saturating_sub(self.len() as u64);
        Ok((id < self.last_id && is_whole && id <= first).then_some(trimmed + u64::from(id == first)))
    }
}

/// The fields and values of an entry in turn, each after its length.
fn plain_fields(words: &[Bytes]) -> Vec<u8> {
    let mut fields = Vec::with_capacity(words.iter().map(|word| NUMBER_BYTES_MAX + word.len()).sum());
    for word in words {
        put_sized(&mut fields, word);
    }
    fields
}
