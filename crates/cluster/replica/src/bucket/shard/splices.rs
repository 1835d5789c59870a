//! Rebuilds the records that an entry contains as splices, from the versions that this replica stores.
//!
//! Invariant: a splice is applied only to the version that it names. A record that has missed a splice is never served: either the
//! replica is about to fetch it, or it is replaced by a damaged record, which survives a restart and is mended like any other damage.

use std::collections::HashMap;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use foldhash::fast::RandomState;
use slipring_model::{Error, Position, planted, record_name};
use slipring_service::keyspace::ShardRecord;
use slipring_service::keyspace::splice::Splice;

use crate::bucket::changes::{self, SpliceNames};
use crate::bucket::write_set::append;
use crate::bucket::{ShardState, decode};
use crate::failure::is_damage;

/// These bytes are no cell, so every reader treats them as damage.
const MISSED_SPLICE: &[u8] = b"\0missed a splice";

/// A page is about two thirds full.
const USUAL_RECORD_BYTES: usize = 768;

/// The results of the splices of one entry, in their order. One buffer contains all names and records.
#[derive(Debug, Default)]
pub struct SplicedRecords {
    bytes: Bytes,
    places: Vec<Place>,
}

/// Collects [`SplicedRecords`].
#[derive(Default)]
pub(super) struct SplicedWriter {
    bytes: Vec<u8>,
    places: Vec<Place>,
}

#[derive(Debug)]
struct Place {
    position: Position,
    name: Range<usize>,
    record: Option<Range<usize>>,
}

/// The result of one splice.
pub(super) struct SplicedRecord<'s> {
    pub(super) position: Position,
    pub(super) name: &'s [u8],
    /// `None` if the stored record stays.
    pub(super) record: Option<&'s [u8]>,
}

/// How the records of a replica may differ from the state before an entry, because it fetches records beside the log.
#[derive(Clone, Debug, Default)]
pub struct Fetching {
    /// The records that it has yet to fetch, in a state that is not older than the entry.
    pub missing: Option<RangeInclusive<Position>>,
    /// Whether it may have fetched records that already contain the entry.
    pub is_ahead: bool,
}

/// Why a splice does not apply.
enum Mismatch {
    /// The record is newer or absent, as it may be after later entries.
    Later,
    /// The record is older or damaged.
    Lost,
}

/// The latest change of a header in the entry.
enum Earlier<'e> {
    Whole(Option<&'e [u8]>),
    /// The index of its result.
    Splice(usize),
}

impl SplicedRecords {
    /// Its memory, about.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len() + size_of_val(self.places.as_slice())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = SplicedRecord<'_>> {
        self.places.iter().map(|place| place.within(&self.bytes))
    }

    /// A name or a record that outlives this borrow.
    pub(super) fn share(&self, part: &[u8]) -> Bytes {
        self.bytes.slice_ref(part)
    }
}

impl Place {
    #[inline]
    fn within<'s>(&self, bytes: &'s [u8]) -> SplicedRecord<'s> {
        let part = |range: &Range<usize>| bytes.get(range.clone()).unwrap_or_default();
        SplicedRecord {
            position: self.position,
            name: part(&self.name),
            record: self.record.as_ref().map(part),
        }
    }
}

impl SplicedWriter {
    pub(super) fn with_capacity(count: usize, bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), places: Vec::with_capacity(count) }
    }

    #[inline]
    pub(super) fn push(&mut self, position: Position, name: &[u8], record: &ShardRecord<'_>) {
        let name = append(&mut self.bytes, name);
        record.encode(&mut self.bytes);
        self.places.push(Place { position, record: Some(name.end..self.bytes.len()), name });
    }

    fn push_encoded(&mut self, position: Position, name: &[u8], record: Option<&[u8]>) {
        let name = append(&mut self.bytes, name);
        let record = record.map(|record| append(&mut self.bytes, record));
        self.places.push(Place { position, name, record });
    }

    pub(super) fn finish(self) -> SplicedRecords {
        SplicedRecords { bytes: self.bytes.into(), places: self.places }
    }
}

impl ShardState {
    /// The result of each splice in the next entry.
    ///
    /// # Errors
    /// The engine cannot be read. Damage is no error.
    pub fn resolve_splices(&self, changes: &[u8], fetching: &Fetching) -> Result<SplicedRecords, Error> {
        let count = changes::each(changes).filter(changes::Changed::is_splice).count();
        if count == 0 {
            return Ok(SplicedRecords::default());
        }
        let mut results = SplicedWriter::with_capacity(count, count * USUAL_RECORD_BYTES);
        // The splice of a page applies to its stored version. That of a header may follow a change that has set a TTL.
        let mut headers = HashMap::<&[u8], Earlier<'_>, RandomState>::default();
        let mut names = SpliceNames::default();
        let mut value = Vec::new();
        for change in changes::each(changes).filter(|change| !change.is_blank()) {
            let latest = if change.is_splice() {
                Earlier::Splice(results.places.len())
            } else {
                Earlier::Whole(change.record)
            };
            let earlier =
                if record_name::is_cell(change.name) { None } else { headers.insert(change.name, latest) };
            let Some(splice) = change.record.filter(|_| change.is_splice()) else { continue };
            let name = names.complete(&change);
            let position = Position::of(&name);
            let mut rebuilt = Err(Mismatch::Lost);
            let mut apply_to = |base: Option<&[u8]>| rebuilt = rebuild(base, splice, &mut value);
            match earlier {
                Some(Earlier::Whole(record)) => apply_to(record),
                Some(Earlier::Splice(index)) => {
                    apply_to(results.places.get(index).and_then(|place| place.within(&results.bytes).record))
                }
                None => match self.read(position, &name, &mut apply_to) {
                    Err(error) if !is_damage(&error) => return Err(error),
                    _ => {}
                },
            }
            let record = match rebuilt {
                Ok(next) => {
                    results.push(position, &name, &ShardRecord { value: &value, ..next });
                    continue;
                }
                Err(Mismatch::Later) if fetching.is_ahead => None,
                Err(_) if fetching.missing.as_ref().is_some_and(|missing| missing.contains(&position)) => {
                    None
                }
                Err(_) => {
                    self.note_damage(position, &name);
                    Some(MISSED_SPLICE)
                }
            };
            results.push_encoded(position, &name, record);
        }
        Ok(results.finish())
    }
}

/// Applies the record of a splice to a stored record. Leaves the new value in `value`, and returns the rest of its record.
fn rebuild<'c>(
    stored: Option<&[u8]>,
    change: &'c [u8],
    value: &mut Vec<u8>,
) -> Result<ShardRecord<'c>, Mismatch> {
    let next = ShardRecord::decode(change).ok_or(Mismatch::Lost)?;
    let splice = Splice::decode(next.value).ok_or(Mismatch::Lost)?;
    let old = match stored.and_then(ShardRecord::decode) {
        _ if splice.base == 0 => &[],
        // Planted bug: a replica applies a splice to whichever version of the page it has.
        Some(base) if base.revision == splice.base || planted("SpliceWrongVersion") => base.value,
        _ => {
            let cell = decode(stored).map_err(|_| Mismatch::Lost)?;
            let is_later = cell.context.iter().all(|dot| dot.counter >= next.revision);
            return Err(if is_later { Mismatch::Later } else { Mismatch::Lost });
        }
    };
    splice.apply(old, value).ok_or(Mismatch::Lost)?;
    Ok(next)
}

#[cfg(test)]
mod tests;
