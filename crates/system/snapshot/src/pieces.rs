//! The keys of a view in the terms of Redis: as pieces of values, or as the commands of a step.

use std::collections::BTreeSet;

use bytes::{Buf, Bytes};
use slipring_formats::rdb::{self, Piece, StoredLibrary, Value};
use slipring_model::{BucketId, Error, Position, limits, record_name};
use slipring_service::keyspace::{OWN_RECORD_KEY, page_name, page_number};
use slipring_service::{Kind, SavedRecord};
use slipring_types::{SavedKey, may_have_expiring_fields, value_of_members};

use crate::blocks::damaged;
use crate::snapshot::{Snapshot, Step};
use crate::store::Place;
use crate::view::{View, within};

/// The pieces of one key. It has none if the key has expired.
#[derive(Clone)]
pub struct Pieces<'s> {
    view: View<'s>,
    bucket: BucketId,
    header: &'s SavedRecord,
    database: u32,
    now_ms: u64,
    /// Whether each member of a collection has a cell, as in a quorum bucket.
    has_member_cells: bool,
    /// The rank of the next element, or the position of the next member of a quorum bucket.
    next: Option<u64>,
    is_first: bool,
}

impl<'s> View<'s> {
    /// The pieces of a key of a strong bucket, without the values that have expired at `now_ms`. `database` is its number in them.
    #[must_use]
    pub fn pieces(self, bucket: BucketId, header: &'s SavedRecord, database: u32, now_ms: u64) -> Pieces<'s> {
        let is_live = header.writes.last().is_some_and(|write| write.value.is_some())
            && header.expires_at().is_none_or(|at_ms| at_ms > now_ms);
        Pieces {
            view: self,
            bucket,
            header,
            database,
            now_ms,
            has_member_cells: false,
            next: is_live.then_some(0),
            is_first: true,
        }
    }

    /// As [`Self::pieces`], for a key of a quorum bucket.
    #[must_use]
    pub fn quorum_pieces(
        self,
        bucket: BucketId,
        header: &'s SavedRecord,
        database: u32,
        now_ms: u64,
    ) -> Pieces<'s> {
        Pieces { has_member_cells: true, ..self.pieces(bucket, header, database, now_ms) }
    }

    /// The expiry of a key of a strong bucket.
    #[must_use]
    pub fn expires_at(header: &SavedRecord) -> Option<u64> {
        SavedKey { header, page: &|_, _| Ok(None) }.expires_at()
    }

    /// The number of its elements, or the bytes of a string.
    pub fn length(header: &SavedRecord) -> Result<usize, Error> {
        SavedKey { header, page: &|_, _| Ok(None) }.length()
    }

    /// Whether it is a hash with fields that expire.
    #[must_use]
    pub fn has_expiring_fields(header: &SavedRecord) -> bool {
        header.kind() == Kind::Hash && may_have_expiring_fields(&header.value())
    }

    /// The libraries of functions that a bucket stores.
    pub fn libraries(&self, bucket: BucketId) -> Result<Vec<StoredLibrary>, Error> {
        let record = self.record(bucket, &page_name(OWN_RECORD_KEY, 0))?.unwrap_or_default();
        Ok(libraries_in(&record).ok_or_else(damaged)?.1)
    }

    fn pages_of(self, bucket: BucketId) -> impl Fn(&[u8], u64) -> Result<Option<Bytes>, Error> {
        move |owner, number| Ok(self.record(bucket, &page_name(owner, number))?.map(|page| page.value()))
    }
}

impl Snapshot {
    /// The commands that take a large key through a step, apart from its expiry. `None` if it should be written whole.
    ///
    /// `old` and `new` are its headers before and after the step. `marker` is no element of any list.
    ///
    /// # Errors
    /// The temporary file has failed.
    pub fn commands(
        &self,
        step: &Step,
        bucket: BucketId,
        [old, new]: [&SavedRecord; 2],
        marker: &Bytes,
    ) -> Result<Option<Vec<Vec<Bytes>>>, Error> {
        if new.kind() == Kind::String {
            return Ok(None);
        }
        let old = SavedKey { header: old, page: &self.view().pages_of(bucket) };
        let new = SavedKey { header: new, page: &self.view_after(step).pages_of(bucket) };
        let mut changed_pages = BTreeSet::new();
        for owner in new.object().iter().chain([&new.header.name]) {
            let place = Place::of(bucket, owner);
            let changes = self.layers_of(step).map(|layer| within(layer, place, place.position.of_cells()));
            let subkeys = changes
                .into_iter()
                .flatten()
                .filter_map(|((_, name), _)| record_name::subkey_under(owner, name));
            changed_pages.extend(subkeys.filter_map(page_number));
        }
        new.commands_since(&old, &key_of(new.header), &changed_pages, marker)
    }
}

impl Pieces<'_> {
    fn read(&mut self, from: u64) -> Result<Option<Piece>, Error> {
        let Self { view, bucket, header, now_ms, .. } = *self;
        let (mut value, expires_at);
        if self.has_member_cells && !header.kind().is_string() {
            let cells = view.cells(bucket, header, Position(from), now_ms)?;
            value = value_of_members(header.kind(), cells.records.iter())?;
            expires_at = header.expires_at();
            self.next = cells.next.map(|next| next.0);
        } else {
            let key = SavedKey { header, page: &view.pages_of(bucket) };
            let next;
            (value, next) = key.piece(from as usize)?;
            expires_at = key.expires_at();
            self.next = next.map(|next| next as u64);
        }
        if let Value::Hash(fields) = &mut value {
            fields.retain(|field| field.expires_at.is_none_or(|at_ms| at_ms > now_ms));
        }
        let is_last = self.next.is_none();
        if value.is_void() && (self.is_first || !is_last) {
            return Ok(None);
        }
        let is_first = std::mem::take(&mut self.is_first);
        Ok(Some(Piece { database: self.database, key: key_of(header), value, expires_at, is_first, is_last }))
    }
}

impl Iterator for Pieces<'_> {
    type Item = Result<Piece, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let from = self.next.take()?;
            if let Some(piece) = self.read(from).transpose() {
                return Some(piece);
            }
        }
    }
}

/// The version and the libraries in the own record of a bucket. `None` if it is malformed.
#[must_use]
pub fn libraries_in(record: &SavedRecord) -> Option<(u64, Vec<StoredLibrary>)> {
    let mut value = record.value();
    let version = value.try_get_u64().unwrap_or(0);
    if value.is_empty() {
        return Some((version, Vec::new()));
    }
    Some((version, rdb::restore_stored_libraries(&value, 2 * limits::VALUE_BYTES_MAX).ok()?))
}

fn key_of(header: &SavedRecord) -> Bytes {
    match record_name::key_of(&header.name) {
        std::borrow::Cow::Borrowed(key) => header.name.slice_ref(key),
        std::borrow::Cow::Owned(key) => key.into(),
    }
}
