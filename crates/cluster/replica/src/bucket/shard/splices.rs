//! Applies the splices (deltas) of an entry to this replica's records: in place to a page in the table, or else to a copy.
//!
//! Invariant: a splice is applied only to the version that it names. A record that has missed a splice is never served: either the
//! replica is about to fetch it, or it is replaced by a damaged record, which survives a restart and is repaired like any other damage.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, Position, planted, record_name};
use slipring_service::keyspace::splice::Splice;
use slipring_service::keyspace::table::{Page, Version};
use slipring_service::keyspace::{ShardRecord, Table};
use slipring_storage::Engine;

use crate::bucket::{RecordStore, decode};
use crate::failure::is_damage;

/// The record that replaces one that has missed a splice. These bytes do not decode as a cell, so every reader treats them as damage.
const MISSED_SPLICE: &[u8] = b"\0missed a splice";

/// How the records of a replica may differ from the state before an entry, because it fetches records while it applies the log.
#[derive(Clone, Debug, Default)]
pub struct Fetching {
    /// The records that the replica has yet to fetch. They will arrive in a state that is not older than the entry.
    pub missing: Option<RangeInclusive<Position>>,
    /// Whether the replica may have fetched records that already contain the entry.
    pub is_ahead: bool,
}

/// Why a splice does not apply.
enum Mismatch {
    /// The record is newer or absent, as it may be after later entries.
    Later,
    /// The record is older or damaged.
    Lost,
}

/// Applies the splices of one entry, in their order.
pub(super) struct SpliceResolver<'r> {
    bucket: &'r RecordStore,
    /// The engine behind the table, whose lock the caller holds.
    engine: &'r dyn Engine,
    fetching: &'r Fetching,
    value: Vec<u8>,
}

impl<'r> SpliceResolver<'r> {
    pub(super) fn new(bucket: &'r RecordStore, engine: &'r dyn Engine, fetching: &'r Fetching) -> Self {
        Self { bucket, engine, fetching, value: Vec::new() }
    }

    /// Applies the next splice, whose record is `change`. Returns `false` if the record must stay as it is.
    ///
    /// # Errors
    /// The engine cannot be read. Damage is no error.
    pub(super) fn apply(
        &mut self,
        rows: &mut Table,
        position: Position,
        name: &[u8],
        change: &[u8],
    ) -> Result<bool, Error> {
        let is_cell = record_name::is_cell(name);
        let next = ShardRecord::decode(change);
        let label = next.filter(|_| is_cell).and_then(|next| Page::label_of(&next));
        if let Some((label, splice)) = label.zip(next.and_then(|next| Splice::decode(next.value)))
            && rows.splice(position, name, splice, label)
        {
            return Ok(true);
        }
        let mut rebuilt = Err(Mismatch::Lost);
        let mut apply_to = |base: Option<&[u8]>| rebuilt = rebuild(base, change, &mut self.value);
        // The splice of a page applies to its version before the entry. A header's splice may follow a change that has set a TTL.
        let known = match is_cell {
            true => rows.applied(position, name),
            false => rows.newest(position, name).map(|(version, _)| Cow::Borrowed(version)),
        };
        match known {
            Some(version) => apply_to(version.record().as_deref()),
            None => match self.bucket.read_from(self.engine, position, name, &mut apply_to) {
                Err(error) if !is_damage(&error) => return Err(error),
                _ => {}
            },
        }
        let Fetching { missing, is_ahead } = self.fetching;
        let version = match rebuilt {
            Ok(_) if let Some(label) = label => {
                Version::Page(Box::new(Page::logged(Some(Bytes::copy_from_slice(&self.value)), label)))
            }
            Ok(next) => Version::Record(ShardRecord { value: &self.value, ..next }.to_bytes()),
            Err(Mismatch::Later) if *is_ahead => return Ok(false),
            Err(_) if missing.as_ref().is_some_and(|missing| missing.contains(&position)) => {
                return Ok(false);
            }
            Err(_) => {
                self.bucket.note_damage(position, name);
                Version::Record(Bytes::from_static(MISSED_SPLICE))
            }
        };
        rows.put(position, name, version);
        Ok(true)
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
