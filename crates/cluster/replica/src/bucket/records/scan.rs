//! Scans of a bucket's records: in pieces, so that no lock or thread is held for long, or over the members of one key.
//!
//! A visitor gets `None` for a damaged record, and must not read other records.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::limits::{PAGE_RECORDS_MAX, SCAN_PIECE_BYTES, SCAN_PIECE_RECORDS};
use slipring_model::{Error, ErrorKind, Position, record_name};
use slipring_service::Cell;
use slipring_service::keyspace::ShardRecord;
use slipring_storage::RecordSpace;

use super::shards::is_flushed;
use crate::bucket::RecordStore;
use crate::failure::{is_damage, stored};

/// The bytes at which a page ends.
const PAGE_BYTES: usize = 512 * 1024;
/// A record that a skim has left unread counts as this many bytes, because the caller may read it next.
const UNREAD_BYTES: usize = 64 * 1024;
/// The spaces with the records of keys.
pub(crate) const WITHOUT_PAGES: &[RecordSpace] = &[RecordSpace::Keys, RecordSpace::Cells];

type Visit<'v> = dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool + 'v;

/// The first records of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardPage {
    /// Their names and bytes, in the order of their positions.
    pub records: Vec<(Bytes, Bytes)>,
    /// The position of the rest.
    pub next: Option<Position>,
}

/// The limits of a piece of a scan: the number of records, and the bytes of names and records. It is full at either limit.
#[derive(Clone, Copy)]
pub(crate) struct PieceSize {
    pub(crate) records: usize,
    pub(crate) bytes: usize,
}

impl PieceSize {
    pub(crate) const USUAL: Self = Self { records: SCAN_PIECE_RECORDS, bytes: SCAN_PIECE_BYTES };

    pub(crate) const fn of_records(records: usize) -> Self {
        Self { records, bytes: usize::MAX }
    }

    /// Ends a scan after a piece of this size.
    #[inline]
    fn limit(
        self,
        mut visit: impl FnMut(Position, &[u8], Option<&[u8]>) -> bool,
        scan: impl FnOnce(&mut Visit<'_>) -> Result<Option<Position>, slipring_storage::Error>,
    ) -> Result<Option<Position>, Error> {
        let mut records = 0;
        let mut bytes = 0;
        let mut full_at = None;
        let mut next = None;
        let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
            if full_at.is_some_and(|last| last != position) {
                next = Some(position);
                return false;
            }
            records += 1;
            bytes += name.len()
                + record.map_or(0, |record| if record.is_empty() { UNREAD_BYTES } else { record.len() });
            if !visit(position, name, record) || records >= self.records || bytes >= self.bytes {
                full_at = Some(position);
            }
            true
        };
        let rest = scan(visit).map_err(stored)?;
        Ok(next.or(rest))
    }
}

impl RecordStore {
    /// Visits the first records of a range, until the piece is full or `visit` returns `false`. Returns the start of the next piece.
    ///
    /// That start is only a position, so a piece always includes the remaining records at its last position.
    pub(crate) fn scan_piece(
        &self,
        range: RangeInclusive<Position>,
        size: PieceSize,
        visit: impl FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<Option<Position>, Error> {
        self.scan_piece_in(&RecordSpace::ALL, range, size, visit)
    }

    /// As [`RecordStore::scan_piece`], but in a strong bucket only in some spaces. Cells may also lie among the keys.
    pub(crate) fn scan_piece_in(
        &self,
        spaces: &[RecordSpace],
        range: RangeInclusive<Position>,
        size: PieceSize,
        visit: impl FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<Option<Position>, Error> {
        size.limit(visit, |visit| match &self.write_back {
            Some(engine) => engine.up_to_date(&range)?.scan_spaces(spaces, range, visit),
            None => self.engine.scan(self.id, range, None, visit).map(|()| None),
        })
    }

    /// As [`RecordStore::scan_piece_in`] for the space of keys. A large record may be passed as empty.
    pub(crate) fn skim_keys(
        &self,
        range: RangeInclusive<Position>,
        size: PieceSize,
        visit: impl FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<Option<Position>, Error> {
        size.limit(visit, |visit| match &self.write_back {
            Some(engine) => engine.up_to_date(&range)?.skim_keys(range, visit),
            None => self.engine.scan(self.id, range, None, visit).map(|()| None),
        })
    }

    /// Visits the subkeys and records of a key's members in a range, until `visit` returns `false`.
    pub(crate) fn scan_members(
        &self,
        header: &[u8],
        range: RangeInclusive<Position>,
        mut visit: impl FnMut(&[u8], Option<&[u8]>) -> bool,
    ) -> Result<(), Error> {
        // Other keys can be at these positions, too.
        let visit = &mut |_, name: &[u8], record: Option<&[u8]>| {
            record_name::subkey_under(header, name).is_none_or(|subkey| visit(subkey, record))
        };
        self.engine.scan(self.id, range, None, visit).map_err(stored)
    }

    /// Returns up to `limit` keys with a value at `now_ms` in `range`, and the position of the next page, if keys are
    /// left.
    ///
    /// Keys on one position stay on one page.
    pub fn keys(
        &self,
        range: RangeInclusive<Position>,
        limit: usize,
        now_ms: u64,
    ) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        let flushed_until = self.flushed_until(*range.start());
        // A damaged record may have a value. The other replicas know.
        let has_value = |position, name: &[u8], record: Option<&[u8]>| match record
            .and_then(ShardRecord::decode)
        {
            Some(header) => header.revision > flushed_until && header.expires_at.is_none_or(|at| at > now_ms),
            None => self
                .decode(position, name, record)
                .is_none_or(|cell| cell.value(now_ms).is_some() && !is_flushed(flushed_until, name, &cell)),
        };
        let mut keys = Vec::new();
        let mut unread = Vec::new();
        let size =
            PieceSize { records: limit.clamp(SCAN_PIECE_RECORDS, PAGE_RECORDS_MAX), ..PieceSize::USUAL };
        let next = self.skim_keys(range, size, |position, name, record| {
            let is_unread = record.is_some_and(<[u8]>::is_empty);
            if record_name::is_key(name) && (is_unread || has_value(position, name, record)) {
                unread.extend(is_unread.then(|| (keys.len(), position, name.to_vec())));
                keys.push(Bytes::copy_from_slice(&record_name::key_of(name)));
            }
            keys.len() < limit
        })?;
        // No tombstone is large, so only an expiry or a flush can have ended these values.
        for (index, position, name) in unread.into_iter().rev() {
            if flushed_until == 0 && now_ms < self.next_expiry_ms(&(position..=position)) {
                continue;
            }
            let read = self.read(position, &name, &mut |record| {
                if record.is_none() || !has_value(position, &name, record) {
                    keys.remove(index);
                }
            });
            read.or_else(|error| if is_damage(&error) { Ok(()) } else { Err(error) })?;
        }
        Ok((keys, next))
    }

    /// Whether a stored cell of a key counts. `counts` gets its name and its subkey. `None` if damage or too many other cells leave that open.
    pub(crate) fn has_member(
        &self,
        name: &[u8],
        header: &Cell<'_>,
        records_max: usize,
        counts: impl Fn(&[u8], &[u8], &Cell<'_>) -> bool,
    ) -> Result<Option<bool>, Error> {
        let cleared = header.cleared().unwrap_or_default();
        let mut has_member = false;
        let mut has_damage = false;
        let mut visited = 0;
        let visit = &mut |_, cell_name: &[u8], record: Option<&[u8]>| {
            visited += 1;
            if let (key, Some(subkey)) = record_name::split(cell_name)
                && key == name
            {
                match record.map(Cell::decode) {
                    Some(Ok(cell)) => has_member = counts(cell_name, subkey, &cell.after(&cleared)),
                    _ => has_damage = true,
                }
            }
            !has_member && visited < records_max
        };
        self.engine.scan(self.id, Position::of(name).of_cells(), None, visit).map_err(stored)?;
        Ok((has_member || !has_damage && visited < records_max).then_some(has_member))
    }

    /// The first records of a range, about `records` of them. Records on one position stay on one page.
    ///
    /// # Errors
    /// `Corrupt`: one of them is damaged.
    pub fn short_page(&self, range: RangeInclusive<Position>, records: usize) -> Result<ShardPage, Error> {
        self.read_page(records, |visit| self.engine.scan(self.id, range, None, visit).map(|()| None))
    }

    pub(crate) fn read_page(
        &self,
        records_max: usize,
        scan: impl FnOnce(&mut Visit<'_>) -> Result<Option<Position>, slipring_storage::Error>,
    ) -> Result<ShardPage, Error> {
        let (mut page, mut bytes, mut last, mut is_damaged) = (ShardPage::default(), 0, None, false);
        let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
            let size = name.len() + record.map_or(0, <[u8]>::len);
            let is_full = page.records.len() >= records_max || bytes + size > PAGE_BYTES;
            if is_full && last.is_some_and(|last| last != position) {
                page.next = Some(position);
                return false;
            }
            (bytes, last) = (bytes + size, Some(position));
            is_damaged |= self.decode(position, name, record).is_none();
            page.records
                .push((Bytes::copy_from_slice(name), Bytes::copy_from_slice(record.unwrap_or_default())));
            true
        };
        let rest = scan(visit).map_err(stored)?;
        page.next = page.next.or(rest);
        if is_damaged {
            return Err(Error::new(ErrorKind::Corrupt, "a record of the shard is damaged on this node"));
        }
        Ok(page)
    }
}
