//! The records of a bucket that decide which other records count: flush marks, and the ledgers of transactions across shards.
//!
//! The logs of the shards are cut at one time. A transaction may have its decision before that time, and the entries that store some
//! of its writes after it. Those writes are in the ledgers then. Their keys were locked, so no stored change of them is later.

use std::collections::BTreeSet;

use slipring_model::{Error, Position, planted};
use slipring_service::SavedRecord;
use slipring_service::keyspace::is_flush_mark;
use slipring_service::ledger::{self, Line};

/// A flush in a ledger ends every stored key, and the revisions of prepared writes begin above those of all stored records.
const ABOVE_STORED: u64 = ledger::PROVISIONAL_REVISION_MIN;

/// What the ledger or the flush mark of one shard adds to its records.
pub struct Addition {
    /// A position in the shard.
    pub within: Position,
    /// If it has a flush: the keys of the shard up to this revision are deleted.
    pub flushed_until: Option<u64>,
    /// The writes of a committed transaction, in their order.
    pub records: Vec<SavedRecord>,
}

/// Whether a record is a flush mark, or a line of a ledger.
#[must_use]
pub fn is_bookkeeping(name: &[u8]) -> bool {
    is_flush_mark(name) || ledger::line_number(name).is_some()
}

/// The additions from such records of all shards of a bucket.
///
/// # Errors
/// `Corrupt`: a line is malformed.
pub fn additions(bookkeeping: impl Iterator<Item = SavedRecord>) -> Result<Vec<Addition>, Error> {
    let mut additions = Vec::new();
    let mut committed = BTreeSet::new();
    let mut prepared = Vec::new();
    for record in bookkeeping.filter(|record| !record.writes.is_empty()) {
        let within = Position::of(&record.name);
        if is_flush_mark(&record.name) {
            additions.push(Addition { within, flushed_until: Some(record.revision), records: Vec::new() });
            continue;
        }
        match Line::decode(&record.value())? {
            Line::Committed { id, .. } => drop(committed.insert(id)),
            Line::Prepared { id, writes, .. } => prepared.push((id, within, writes)),
            Line::Uncounted => {}
        }
    }
    // Planted bug: a restore or a snapshot ignores the prepared writes of committed transactions.
    prepared.retain(|(id, ..)| committed.contains(id) && !planted("RestoreIgnoresPrepared"));
    for (_, within, writes) in prepared {
        let mut records = Vec::new();
        for change in &writes.changes {
            records.push(SavedRecord::of(
                &change.name,
                &writes.cell_after(ABOVE_STORED, change)?.unwrap_or_default(),
            ));
        }
        additions.push(Addition { within, flushed_until: writes.flushes.then_some(ABOVE_STORED), records });
    }
    Ok(additions)
}
