//! Rebuilds the records that an entry contains as splices, from the versions that this replica has applied.
//!
//! Invariant: a splice is applied only to the version that it names. A record that has missed a splice is never served: either the
//! replica is about to fetch it, or it is replaced by a damaged record, which survives a restart and is mended like any other damage.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, Position, planted, record_name};
use slipring_service::keyspace::ShardRecord;
use slipring_service::keyspace::splice::Splice;
use slipring_storage::Engine;

use super::apply::Spliced;
use crate::bucket::changes::{Changed, SpliceNames};
use crate::bucket::records::table::Rows;
use crate::bucket::{RecordStore, decode};
use crate::failure::is_damage;

/// These bytes are no cell, so every reader treats them as damage.
const MISSED_SPLICE: &[u8] = b"\0missed a splice";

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

/// Resolves the splices of one entry, in their order.
pub(super) struct SpliceResolver<'r, 'c> {
    bucket: &'r RecordStore,
    /// The engine behind the table, whose lock the caller holds.
    engine: &'r dyn Engine,
    fetching: &'r Fetching,
    names: SpliceNames<'c>,
    value: Vec<u8>,
}

impl<'r, 'c> SpliceResolver<'r, 'c> {
    pub(super) fn new(bucket: &'r RecordStore, engine: &'r dyn Engine, fetching: &'r Fetching) -> Self {
        Self { bucket, engine, fetching, names: SpliceNames::default(), value: Vec::new() }
    }

    /// The result of the next splice, or `None` if its record stays. The earlier changes of its entry are the staged versions.
    ///
    /// # Errors
    /// The engine cannot be read. Damage is no error.
    pub(super) fn resolve(&mut self, change: &Changed<'c>, rows: &Rows) -> Result<Option<Spliced>, Error> {
        let name = self.names.complete(change);
        let position = Position::of(&name);
        let splice = change.record.unwrap_or_default();
        let mut rebuilt = Err(Mismatch::Lost);
        let mut apply_to = |base: Option<&[u8]>| rebuilt = rebuild(base, splice, &mut self.value);
        // The splice of a page applies to its version before the entry. That of a header may follow a change that has set a TTL.
        let staged = rows.find_staged(position, &name).filter(|_| !record_name::is_cell(&name));
        match staged.or_else(|| rows.find_applied(position, &name)) {
            Some(record) => apply_to(record.map(|record| &record[..])),
            None => match self.bucket.read_from(self.engine, position, &name, &mut apply_to) {
                Err(error) if !is_damage(&error) => return Err(error),
                _ => {}
            },
        }
        let Fetching { missing, is_ahead } = self.fetching;
        let record = match rebuilt {
            Ok(next) => ShardRecord { value: &self.value, ..next }.to_bytes(),
            Err(Mismatch::Later) if *is_ahead => return Ok(None),
            Err(_) if missing.as_ref().is_some_and(|missing| missing.contains(&position)) => return Ok(None),
            Err(_) => {
                self.bucket.note_damage(position, &name);
                Bytes::from_static(MISSED_SPLICE)
            }
        };
        Ok(Some(Spliced { position, name, record }))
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
