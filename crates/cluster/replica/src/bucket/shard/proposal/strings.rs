//! Assembles strings with pages for services and watches, which need the whole value.
//!
//! A watch derives the old values of such a string from the stored one, by the edits in the log. So an entry that deletes or replaces the
//! string follows a before-image, as long as the log contains a change that continues it. The image has the name of the string's
//! [owner](PagedString::owner), so a string in an object needs none for a new name.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_model::{Error, Position, Room, record_name};
use slipring_service::Kind;
use slipring_service::keyspace::{PagedString, ShardRecord, damaged, page_name, page_position};
use slipring_tasks::run_for;

use super::super::base::Base;
use super::Proposal;
use crate::bucket::write_set::Mark;
use crate::bucket::{ShardState, changes, decode};

/// The most bytes of before-images that share one entry.
const IMAGE_ENTRY_BYTES: usize = 1024 * 1024;
/// The most zeros that a blind write sees in place of a string with pages.
const STAND_IN_BYTES: usize = 16 * 1024;

/// A string that needs a before-image.
struct Abandoned<'n> {
    owner: &'n [u8],
    /// The revision of the string's last edit.
    edited_at: u64,
    bytes: usize,
}

/// What an entry does to a string without an object.
struct StringChanges {
    /// Whether the entry's first change of the string is an edit of the stored value.
    edits_stored: bool,
    /// Whether any change deletes or replaces the string.
    is_replaced: bool,
}

impl ShardState {
    /// The stored value of a key or an object in a strong bucket, with its pages if it is a string. The caller must hold the lock of
    /// the replica.
    ///
    /// # Errors
    /// A record is damaged.
    pub fn whole_string(&self, name: &[u8]) -> Result<Option<Bytes>, Error> {
        Base::stored(self).whole_string(name)
    }
}

impl Base<'_> {
    fn whole_string(self, name: &[u8]) -> Result<Option<Bytes>, Error> {
        let record = self.header_of(name)?;
        let header = self.bucket.decode_named(name, record.as_deref())?;
        let Some(value) = header.value(0) else { return Ok(None) };
        if header.kind() != Kind::PagedString {
            return Ok(Some(value.bytes.into_owned().into()));
        }
        let string = PagedString::decode(&value.bytes)?;
        let owner = string.owner(name);
        let position = Position::of(owner);
        run_for(string.length, || string.assemble(&mut |number| self.page(owner, position, number))).map(Some)
    }

    /// The header of a key, or the header of the string to which an object belongs.
    fn header_of(self, name: &[u8]) -> Result<Option<Bytes>, Error> {
        let record = self.record(Position::of(name), name)?;
        if !record_name::is_of_object(name) {
            return Ok(record);
        }
        let Some(anchor) = record.as_deref().and_then(ShardRecord::decode) else { return Ok(None) };
        let header = self.record(Position::of(anchor.value), anchor.value)?;
        Ok(header.filter(|header| {
            PagedString::in_record(header).is_some_and(|string| string.object == Some(name))
        }))
    }

    /// The value of a page. `position` is the position of the page's owner.
    fn page(self, header: &[u8], position: Position, number: u64) -> Result<Option<Bytes>, Error> {
        let name = page_name(header, number);
        let position = page_position(position, number);
        let mut page = Ok(None);
        self.read(position, &name, &mut |record| {
            page = match record.and_then(ShardRecord::decode) {
                Some(stored) => Ok(Some(Bytes::copy_from_slice(stored.value))),
                None => {
                    decode(record).map(|cell| cell.value(0).map(|value| Bytes::copy_from_slice(&value.bytes)))
                }
            };
        })?;
        self.bucket.noting(position, &name, page)
    }
}

impl Proposal<'_> {
    /// Sets whether the next request of a service replaces its strings without reading them, so that it needs none of their pages.
    pub fn set_blind(&mut self, is_blind: bool) {
        self.is_blind = is_blind;
    }

    /// The record that a service sees in place of the header of a string with pages.
    ///
    /// The record marks the pages under its key as dead, and refers to no object. So whichever change the service makes on top of it, the
    /// pages are removed afterwards.
    pub(super) fn assemble(&mut self, name: &Bytes, record: &[u8]) -> Result<Vec<u8>, Error> {
        let header = ShardRecord::decode(record).ok_or_else(damaged)?;
        let string = PagedString::decode(header.value)?;
        let value = if self.is_blind {
            // A full disk accepts a shorter value, so the stand-in must be as long as the usual ones.
            vec![0; string.length.min(STAND_IN_BYTES)].into()
        } else {
            // A few pages can stand for a long string.
            self.memory.resize(2 * string.length)?;
            let owner = Bytes::copy_from_slice(string.owner(name));
            run_for(string.length, || {
                string.assemble(&mut |number| Ok(self.load_page(&owner, number)?.share()))
            })?
        };
        let cleared = if string.object.is_some() { header.cleared } else { Some(header.revision) };
        Ok(ShardRecord { kind: Kind::String, cleared, value: &value, ..header }.to_vec())
    }

    /// Corrects the totals if a request since `mark` has replaced an assembled record, which was `surplus` bytes longer than the stored one.
    pub(super) fn note_replacement(&mut self, name: &[u8], surplus: i64, mark: Mark) {
        let position = Position::of(name);
        if self.writes.logged(position, name).is_some_and(|change| change.offset >= mark.bytes) {
            self.writes.grow(position, surplus);
            self.made.cleared.push(position);
        }
    }

    /// Whether a string may move into pages. Cells that a service keeps under its key would later die with those pages.
    pub(super) fn may_page_string(&mut self, name: &Bytes) -> Result<bool, Error> {
        Ok(self.log_start.is_some() && !self.has_service_cells(name)?)
    }

    /// Whether a service may keep cells under the key of a string.
    pub(super) fn has_service_cells(&mut self, name: &Bytes) -> Result<bool, Error> {
        let mut may_have_cells = false;
        self.visit(Position::of(name), name, &mut |_, header| {
            may_have_cells =
                header.has_value() && header.kind() == Kind::String && header.cleared().is_some();
        })?;
        if !may_have_cells || self.has_changed(name) {
            return Ok(may_have_cells);
        }
        let header = self.base.record(Position::of(name), name)?;
        let has_cell =
            self.base.has_cell(name, &decode(header.as_deref())?, usize::MAX, |_, cell| cell.has_value());
        Ok(has_cell? != Some(false))
    }

    /// The before-images that watches may need. A watch that lacks its image ends as if its revision had left the log.
    pub(super) fn before_images(&self, entry: &[u8]) -> Vec<Vec<u8>> {
        let mut entries = Vec::<Vec<u8>>::new();
        // A deletion must work on a full disk.
        if self.paged_strings.is_empty() || self.others != Some(Room::Ample) {
            return entries;
        }
        let mut image_bytes = 0;
        for Abandoned { owner, bytes, .. } in self.abandoned_strings(entry) {
            image_bytes += bytes;
            if image_bytes > self.image_bytes_max
                || self.bucket.engine.room((entry.len() + image_bytes) as u64) != Room::Ample
                || self.memory.resize(entry.len() + 2 * image_bytes).is_err()
            {
                image_bytes -= bytes;
                continue;
            }
            let Ok(Some(image)) = self.base.whole_string(owner) else { continue };
            let mut last = entries.pop_if(|last| last.len() + bytes <= IMAGE_ENTRY_BYTES).unwrap_or_default();
            changes::add_before_image(&mut last, owner, &image);
            entries.push(last);
        }
        entries
    }

    /// The strings that `entry` deletes or replaces, and that need a before-image. The most recently edited come first, because the most
    /// watches have yet to report those edits.
    fn abandoned_strings<'e>(&self, entry: &'e [u8]) -> Vec<Abandoned<'e>> {
        let mut under_keys = BTreeMap::new();
        let mut continued_objects = BTreeSet::new();
        let mut ended_objects = Vec::new();
        for change in changes::each(entry).filter(changes::Changed::is_visible) {
            if self.paged_strings.contains(change.name) {
                let continued = change.continued_string();
                continued_objects.extend(continued.and_then(|string| string.object));
                let is_edit = continued.is_some_and(|string| string.object.is_none());
                let first = StringChanges { edits_stored: is_edit, is_replaced: false };
                under_keys.entry(change.name).or_insert(first).is_replaced |= !is_edit;
            } else if !change.has_value()
                && record_name::is_of_object(change.name)
                && !record_name::is_cell(change.name)
            {
                ended_objects.push(change.name);
            }
        }
        let replaced = under_keys.into_iter().filter(|(_, changes)| changes.is_replaced);
        let replaced = replaced.map(|(name, changes)| (name, changes.edits_stored));
        let ended = ended_objects.into_iter().map(|object| (object, continued_objects.contains(object)));
        let mut all: Vec<_> = replaced
            .chain(ended)
            .filter_map(|(owner, edits_stored)| self.abandoned(owner, edits_stored))
            .collect();
        all.sort_by_key(|string| Reverse(string.edited_at));
        all
    }

    /// Describes a deleted or replaced string, if it needs a before-image. With `edits_stored`, the entry first edits the stored value.
    fn abandoned<'n>(&self, owner: &'n [u8], edits_stored: bool) -> Option<Abandoned<'n>> {
        let record = self.base.header_of(owner).ok()??;
        let paged = PagedString::in_record(&record);
        if paged.is_some_and(|string| string.owner(owner) != owner) {
            return None;
        }
        let edited_at = match edits_stored {
            true => self.revision(),
            // The entry that has created a string contains all its bytes.
            false => {
                ShardRecord::decode(&record)
                    .filter(|_| paged.is_some_and(|string| string.is_continued()))?
                    .revision
            }
        };
        let length = paged.map_or(record.len(), |string| string.length);
        (edited_at > self.log_start?).then_some(Abandoned { owner, edited_at, bytes: owner.len() + length })
    }
}
