//! Finds the keys whose records an unfinished fetch has left in different versions, for an unsafe recovery.
//!
//! An edited string has a checksum, and the piece of any other string never changes. A collection has no checksum, so the revisions of its
//! records must prove that they belong together.
//! The messages of a queue do not depend on each other, so they stay, and the header counts them again.
//!
//! Invariant: a string or a collection that stays has a value that it once had on a leader.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, Position, record_name};
use slipring_service::keyspace::{Home, OWN_RECORD_KEY, PagedString, ShardRecord, is_flush_mark};
use slipring_service::{Kind, is_queue, ledger};

use crate::bucket::records::scan::PieceSize;
use crate::bucket::{Refusal, ShardState};
use crate::failure::is_damage;

/// Takes the value of a collection's header, and a reader of its pages. Returns whether the reader finds every page.
type PageWalk = fn(&[u8], &mut dyn FnMut(u64) -> Result<Option<Bytes>, Error>) -> Result<bool, Error>;

/// Takes the value of a queue's header, and a scan of the values of its cells. Returns the header that fits them.
type Recount = fn(&[u8], &dyn Fn(&mut dyn FnMut(&[u8])) -> Result<(), Error>) -> Result<Vec<u8>, Error>;

/// What a replica knows about its records before the end of a fetch.
#[derive(Clone, Debug)]
pub struct UnfinishedFetch {
    /// The records that the replica has not fetched.
    pub missing: Option<RangeInclusive<Position>>,
    /// The last revision at which all of the replica's records were consistent.
    pub whole_revision: u64,
    /// The revisions that the replica has applied since its log began again.
    pub applied: RangeInclusive<u64>,
}

impl UnfinishedFetch {
    /// Whether a record has the version that it had at `whole_revision`.
    fn is_old(&self, revision: u64) -> bool {
        revision <= self.whole_revision
    }

    /// Whether a record has the version that it had at the last applied revision. A fetched one may be newer.
    fn is_current(&self, name: &[u8], revision: u64) -> bool {
        if self.missing.as_ref().is_some_and(|missing| missing.contains(&Position::of(name))) {
            self.applied.contains(&revision)
        } else {
            revision <= *self.applied.end()
        }
    }
}

impl ShardState {
    /// Removes the keys whose pages may not match their header, and the cells without a header. `removed` gets the name of each
    /// key. The caller must count the keys again.
    ///
    /// # Errors
    /// As [`ShardState::replace_range`]. A damaged table is no error, and stays for the readers to report.
    pub fn remove_torn_keys(
        &self,
        range: &RangeInclusive<Position>,
        fetch: &UnfinishedFetch,
        walk: PageWalk,
        recount: Recount,
        removed: &mut dyn FnMut(&[u8]),
    ) -> Result<(), Refusal> {
        let mut next = Some(*range.start());
        while let Some(from) = next.filter(|from| range.contains(from)) {
            // The header of each key, if this piece contains it.
            let mut keys = BTreeMap::new();
            let scanned = self.scan_piece(from..=*range.end(), PieceSize::USUAL, |_, name, record| {
                match record_name::split(name) {
                    (OWN_RECORD_KEY, _) => {}
                    _ if is_flush_mark(name) || ledger::line_number(name).is_some() => {}
                    (_, None) if record_name::is_of_object(name) => {}
                    (header, Some(_)) => _ = keys.entry(header.to_vec()).or_insert(None),
                    _ if record.and_then(ShardRecord::decode).is_none_or(|header| {
                        header.kind == Kind::String && !(header.cleared.is_some() && is_queue(header.value))
                    }) => {}
                    _ => _ = keys.insert(name.to_vec(), record.map(<[u8]>::to_vec)),
                }
                true
            });
            next = match scanned {
                Err(error) if is_damage(&error) => from.slot().end().0.checked_add(1).map(Position),
                scanned => scanned?,
            };
            for (name, record) in keys {
                let is_whole = match record.as_deref().and_then(ShardRecord::decode) {
                    None => self.cell(Position::of(&name), &name).map(|header| header.is_some()),
                    Some(header) if header.kind == Kind::PagedString => self.is_whole_string(&name, &header),
                    Some(header) if header.kind == Kind::String => {
                        self.recount_queue(&name, &header, recount).map(|()| true)
                    }
                    Some(header) => self.is_whole_collection(&name, &header, fetch, walk),
                };
                let removal = match is_whole {
                    Ok(true) => continue,
                    Ok(false) => self.remove_records_of(&name),
                    Err(error) => Err(error.into()),
                };
                match removal {
                    Ok(()) if record_name::is_of_object(&name) => {}
                    Ok(()) => removed(&name),
                    Err(Refusal::Failed(error)) if is_damage(&error) => {}
                    Err(refusal) => return Err(refusal),
                }
            }
        }
        Ok(())
    }

    /// Whether the pages of a string match its header. It scans them, so that it also finds pages beyond the length in an old header.
    fn is_whole_string(&self, name: &[u8], header: &ShardRecord<'_>) -> Result<bool, Error> {
        let Ok(string) = PagedString::decode(header.value) else { return Ok(true) };
        let owner = string.owner(name);
        if string.object.is_some() && !self.owns(name, owner)? {
            return Ok(false);
        }
        let mut checksum = 0;
        let mut has_piece = false;
        self.scan_members(owner, Position::of(owner).of_cells(), |subkey, record| {
            if let (Ok(number), Some(page)) = (subkey.try_into(), record.and_then(ShardRecord::decode)) {
                let number = u64::from_be_bytes(number);
                // Under a key, the piece may belong to another string than the header.
                let is_own = string.object.is_some()
                    || page.revision <= header.revision && Some(page.revision) > header.cleared;
                has_piece |= number == PagedString::PIECE && is_own;
                checksum ^= string.page_checksum(number, page.value);
            }
            true
        })?;
        Ok(if string.is_one_piece { has_piece } else { checksum == string.checksum })
    }

    /// Whether an object belongs to the key with this header. The header may be the old name of a renamed key.
    fn owns(&self, name: &[u8], object: &[u8]) -> Result<bool, Error> {
        let anchor = self.cell(Position::of(object), object)?;
        Ok(anchor.as_deref().and_then(ShardRecord::decode).is_some_and(|anchor| anchor.value == name))
    }

    fn is_whole_collection(
        &self,
        name: &[u8],
        header: &ShardRecord<'_>,
        fetch: &UnfinishedFetch,
        walk: PageWalk,
    ) -> Result<bool, Error> {
        let mut are_old = fetch.is_old(header.revision);
        let mut are_current = fetch.is_current(name, header.revision);
        let (home, value) = Home::split(header.kind, header.value);
        if let Some(Home { object, .. }) = &home
            && !self.owns(name, object)?
        {
            return Ok(false);
        }
        walk(value, &mut |number| {
            let name = Home::page_name(home.as_ref(), name, number);
            let record = self.cell(Position::of(&name), &name)?;
            let Some(page) = record.as_deref().and_then(ShardRecord::decode) else { return Ok(None) };
            are_old &= fetch.is_old(page.revision);
            are_current &= fetch.is_current(&name, page.revision);
            Ok((are_old || are_current).then(|| Bytes::copy_from_slice(page.value)))
        })
    }

    fn recount_queue(&self, name: &[u8], header: &ShardRecord<'_>, recount: Recount) -> Result<(), Error> {
        let value = recount(header.value, &|count| {
            self.scan_members(name, Position::of(name).of_cells(), |_, record| {
                if let Some(cell) = record.and_then(ShardRecord::decode)
                    && Some(cell.revision) > header.cleared
                {
                    count(cell.value);
                }
                true
            })
        })?;
        if value != header.value {
            let record = ShardRecord { value: &value, ..*header }.to_vec();
            self.store_uncounted(vec![self.write(name, Some(&record))], &[])?;
        }
        Ok(())
    }

    fn remove_records_of(&self, header: &[u8]) -> Result<(), Refusal> {
        let mut names = vec![header.to_vec()];
        self.scan_members(header, Position::of(header).of_cells(), |subkey, _| {
            names.push(record_name::of_cell(header, subkey));
            true
        })?;
        self.store_uncounted(names.iter().map(|name| self.write(name, None)).collect(), &[])?;
        self.damaged.lock().retain(|(_, damaged)| record_name::split(damaged).0 != header);
        Ok(())
    }
}
