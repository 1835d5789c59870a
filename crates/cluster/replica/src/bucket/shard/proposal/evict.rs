//! What a proposal does for the size limit of its bucket: it samples and evicts keys, notes their uses, and rejects growth.
//!
//! Invariant: stored records only suggest keys. A key is checked and removed in the state that the proposal sees.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, Position, record_name};
use slipring_service::keyspace::{Home, PagedString, expiry_of_hash};
use slipring_service::{Cell, Kind, UNSENT_PREFIX};
use slipring_storage::RecordSpace;

use super::Proposal;
use crate::bucket::KeyTotals;
use crate::bucket::records::room::{Demand, Purpose};
use crate::bucket::records::scan::PieceSize;

/// The most records and bytes that one sample reads.
const SAMPLE: PieceSize = PieceSize { records: 128, bytes: 1024 * 1024 };

/// The growth that a size limit allows the requests of a proposal.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    /// Requests that add data are rejected once [`Proposal::growth`] is higher.
    pub growth_max: i64,
    /// The most bytes that one request may add. More would push out every other key.
    pub request_bytes_max: u64,
}

/// A key that does not belong to a service, so that a policy may evict it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvictableKey {
    /// The name of the key's header.
    pub name: Bytes,
    /// The Unix millisecond of the key's last write.
    pub written_ms: u64,
    /// The deadline of the whole key.
    pub expires_at: Option<u64>,
    /// The bytes of the header's name and record, plus the length of the value if that is a string in one piece.
    pub known_bytes: u64,
    /// Whether the key may have further pages, whose size the header does not tell.
    pub has_pages: bool,
}

/// The keys among the first records of a range.
#[derive(Debug, Default)]
pub struct KeySample {
    /// The keys that a policy may evict.
    pub keys: Vec<EvictableKey>,
    /// The headers of further keys, for which only [`Proposal::evictable`] can tell whether they may be evicted.
    pub doubtful: Vec<Bytes>,
    /// The number of records that were read.
    pub records: usize,
    /// The bytes of the records that were read.
    pub bytes: usize,
    /// The first position of a large key that is deleted, and whose pages are still stored.
    pub garbage: Option<Position>,
    /// The position of the rest.
    pub next: Option<Position>,
}

impl Allowance {
    /// Checks the changes of several commands in one transaction. If it fails, they run again one by one.
    ///
    /// Only one command may cross the limit, and a later deletion must not make room for an earlier write.
    pub(super) fn check_shared(&self, growth: i64, demand: &Demand, purpose: Purpose) -> Result<(), Error> {
        if growth > self.growth_max && purpose == Purpose::Write {
            return Err(Error::over_limit("the bucket is full"));
        }
        self.check(growth + demand.net_bytes().cast_signed(), demand, purpose)
    }

    /// Checks the changes of one request, after the proposal has grown by `growth`. As in Redis, a request may cross the limit.
    pub(super) fn check(&self, growth: i64, demand: &Demand, purpose: Purpose) -> Result<(), Error> {
        if demand.net_bytes() > self.request_bytes_max {
            Err(Error::over_limit("the request alone is larger; nothing was done: raise max_bytes"))
        } else if growth > self.growth_max && demand.adds_data(purpose) {
            Err(Error::over_limit("no key may be evicted; nothing was done: delete keys, or raise max_bytes"))
        } else {
            Ok(())
        }
    }
}

impl EvictableKey {
    fn of(name: &[u8], record: Option<&[u8]>, header: &Cell<'_>) -> Option<Self> {
        let value = header.value(0)?;
        let kind = header.kind();
        if kind == Kind::String && (header.is_lock() || header.is_queue())
            || name.starts_with(UNSENT_PREFIX.as_bytes())
        {
            return None;
        }
        // The header of a hash also expires with its last field, which gives the key no TTL.
        let expires_at = if kind == Kind::Hash { expiry_of_hash(&value.bytes) } else { value.expires_at };
        let piece = record.and_then(PagedString::in_record).filter(|string| string.is_one_piece);
        let has_pages = header.cleared().is_some() || Home::split(kind, &value.bytes).0.is_some();
        Some(Self {
            name: Bytes::copy_from_slice(name),
            written_ms: header.last_stamp().unix_ms(),
            expires_at,
            known_bytes: (name.len() + record?.len() + piece.map_or(0, |string| string.length)) as u64,
            has_pages: has_pages && piece.is_none(),
        })
    }
}

impl Proposal<'_> {
    /// Limits the growth of the later requests.
    pub fn allow(&mut self, allowance: Allowance) {
        self.allowance = Some(allowance);
    }

    /// Exempts `bytes` of the proposal's growth from the limit of the later requests.
    pub fn exempt(&mut self, bytes: u64) {
        if let Some(allowance) = &mut self.allowance {
            allowance.growth_max = allowance.growth_max.saturating_add_unsigned(bytes);
        }
    }

    /// Notes that a request uses the existing key at a position.
    #[inline]
    pub(super) fn note_use(&self, position: Position) {
        match self.base.fetched() {
            Some(fetched) => fetched.note_use(position),
            None => self.bucket.uses.note(position, self.now_ms(), false),
        }
    }

    /// The counts of the shard's stored keys, if they are known.
    #[must_use]
    pub fn stored_totals(&self) -> Option<KeyTotals> {
        self.bucket.shard_totals(*self.shard.start(), 0)
    }

    /// The keys among the first stored records of a range. It skips the pages that a large key has among them.
    ///
    /// # Errors
    /// The records cannot be read.
    pub fn sample_keys(&mut self, range: RangeInclusive<Position>) -> Result<KeySample, Error> {
        let mut sample = KeySample::default();
        let mut has_header = false;
        let mut last_owner = Vec::new();
        let mut owners = 0;
        let end = *range.end();
        sample.next =
            self.bucket.scan_piece_in(&[RecordSpace::Keys], range, SAMPLE, |position, name, record| {
                sample.records += 1;
                sample.bytes += name.len() + record.map_or(0, <[u8]>::len);
                if let (owner, Some(_)) = record_name::split(name) {
                    if owner != last_owner || owners == 0 {
                        owner.clone_into(&mut last_owner);
                        owners += 1;
                    }
                } else if let Some(header) = self.bucket.decode(position, name, record) {
                    has_header = true;
                    if record_name::is_of_object(name) {
                        sample.garbage =
                            sample.garbage.or(header.is_bare().then(|| *position.of_cells().start()));
                    } else if header.kind() == Kind::String && header.cleared().is_some() {
                        sample.doubtful.push(Bytes::copy_from_slice(name));
                    } else {
                        sample.keys.extend(EvictableKey::of(name, record, &header));
                    }
                }
                true
            })?;
        if !has_header && owners == 1 && sample.next.is_some() {
            let owner = Bytes::from(last_owner);
            let cells = Position::of(&owner).of_cells();
            sample.next = (*cells.end() < end).then(|| Position(cells.end().0 + 1));
            let mut is_deleted = false;
            self.visit(Position::of(&owner), &owner, &mut |_, header| is_deleted = header.is_bare())?;
            sample.garbage = is_deleted.then_some(*cells.start());
            sample.doubtful.push(owner);
        }
        Ok(sample)
    }

    /// The current state of a key, unless it has no value or belongs to a service. The key must not be [locked](Proposal::is_locked).
    ///
    /// # Errors
    /// The record is damaged.
    pub fn evictable(&mut self, name: &Bytes) -> Result<Option<EvictableKey>, Error> {
        // These reads must not use up the read budget of the proposal's requests.
        let bytes_read = self.bytes_read;
        let mut key = None;
        let mut may_have_cells = false;
        self.visit(Position::of(name), name, &mut |record, header| {
            key = EvictableKey::of(name, record, header);
            may_have_cells = header.kind() == Kind::String && header.cleared().is_some();
        })?;
        let is_of_service = key.is_some() && may_have_cells && self.has_service_cells(name)?;
        self.bytes_read = bytes_read;
        Ok(key.filter(|_| !is_of_service))
    }

    /// Deletes a key that [`Proposal::evictable`] has just returned. Its pages stay until a sweep.
    ///
    /// # Errors
    /// The record is damaged, or the disk is full.
    pub fn evict(&mut self, key: EvictableKey) -> Result<(), Error> {
        self.remove(Position::of(&key.name), &key.name)?;
        self.made.evicted.push(key.name);
        Ok(())
    }

    /// The bytes in the pages of the keys that the proposal has deleted, without the first `counted` keys. Advances `counted`.
    ///
    /// Returns `None` if a key is too large to measure.
    ///
    /// # Errors
    /// The records cannot be read.
    pub fn dead_bytes(&self, counted: &mut usize) -> Result<Option<u64>, Error> {
        let mut bytes = 0;
        for position in self.made.cleared.iter().skip(*counted) {
            *counted += 1;
            let rest = self.bucket.scan_piece(position.of_cells(), PieceSize::USUAL, |_, name, record| {
                if record_name::is_cell(name) {
                    bytes += (name.len() + record.map_or(0, <[u8]>::len)) as u64;
                }
                true
            })?;
            if rest.is_some() {
                return Ok(None);
            }
        }
        Ok(Some(bytes))
    }
}
