//! Applies the splices of a saved log to saved records.
//!
//! A backup or a snapshot reads its records while the log goes on. So a record may already contain a splice, or may already be removed. In the second
//! case the log also contains the removal, before the first entry at which its state counts.

use slipring_service::SavedRecord;
use slipring_service::keyspace::splice::{SAVED_FLAG, Splice};

/// Whether a record of a log is only a change to an earlier version.
#[must_use]
pub fn is_splice(record: &SavedRecord) -> bool {
    record.writes.iter().any(|write| write.kind & SAVED_FLAG != 0)
}

/// The record after the next change with its name. It is a splice if the version that this change needs is missing.
#[must_use]
pub fn apply(record: Option<SavedRecord>, mut change: SavedRecord) -> SavedRecord {
    if !is_splice(&change) {
        return change;
    }
    let record = record.filter(|record| !is_splice(record)).unwrap_or_default();
    if let [write] = change.writes.as_mut_slice()
        && let Some(value) = write.value.as_ref().and_then(|splice| next_value(&record, splice))
    {
        write.value = Some(value.into());
        write.kind &= !SAVED_FLAG;
        return change;
    }
    if record.revision >= change.revision && !record.writes.is_empty() { record } else { change }
}

fn next_value(record: &SavedRecord, splice: &[u8]) -> Option<Vec<u8>> {
    let splice = Splice::decode(splice)?;
    let old: &[u8] = match splice.base {
        0 => &[],
        base if base == record.revision => record.writes.last()?.value.as_ref()?,
        _ => return None,
    };
    let mut value = Vec::new();
    splice.apply(old, &mut value).map(|()| value)
}
