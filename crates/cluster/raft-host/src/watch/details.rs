//! Adds to a page of changes what their values do not tell: the edits of collections and long strings, and the cells of services.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, record_name};
use slipring_raft::{Body, Entry};
use slipring_replica::changes;
use slipring_service::keyspace::Operand::{Number, Text};
use slipring_service::keyspace::{Edit, PagedString};
use slipring_service::{Cell, Kind, is_queue};

use super::Changed;
use super::pages::{Changes, STRING_BYTES};
use crate::backup::ShardBackup;
use crate::holds::{LogHold, LogReader};
use crate::message::Filter;
use crate::shard::Shard;

/// A string up to this length is reported whole. So is a longer one whose edits exceed an eighth of it.
const WHOLE_STRING_BYTES: usize = 16 * 1024;
/// The edit of a string covers whole blocks of this size.
const BLOCK_BYTES: usize = 32;

/// The changes within a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detail {
    /// The name of its kind, if it is a collection, or a string that looks like a queue.
    pub collection: Option<String>,
    /// A list of [`Edit`]. A collection lacks it if the leader did not record edits.
    pub edits: Option<Bytes>,
    /// Whether those edits lead to the value of a string.
    pub edits_string: bool,
    /// The subkeys and the new values of the cells that have changed with the value. They may include dead pages.
    pub cells: Vec<(Bytes, Option<Bytes>)>,
}

impl Detail {
    /// The approximate size in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let cells =
            self.cells.iter().map(|(subkey, value)| subkey.len() + value.as_ref().map_or(0, Bytes::len));
        self.edits.as_ref().map_or(0, Bytes::len) + cells.sum::<usize>()
    }
}

/// Keeps these entries and all later ones. The audit log asks for a page only after it has stored the previous one.
pub(super) fn hold(shard: &Arc<Shard>, entries: &[Entry]) {
    if let Some(first) = entries.first() {
        let saved_bytes = entries.iter().map(Entry::size).sum();
        let hold = LogHold { reader: LogReader::History, after: Some(first.id.index - 1), saved_bytes };
        ShardBackup(Arc::clone(shard)).hold(hold);
    }
}

/// Keeps all future entries, because a burst of writes may come before the first page.
pub(super) async fn hold_from_now(shard: &Arc<Shard>) -> Result<(), Error> {
    let log = ShardBackup(Arc::clone(shard));
    let after = Some(log.mark().await?.index);
    log.hold(LogHold { reader: LogReader::History, after, saved_bytes: 0 });
    Ok(())
}

pub(super) fn add(page: &mut Changes, entries: &[Entry], after: u64, filter: &Filter) {
    let mut found: BTreeMap<u64, Changed> =
        page.changes.drain(..).map(|change| (change.revision, change)).collect();
    for entry in entries {
        let Body::Changes { changes: bytes, .. } = &entry.body else { continue };
        for changes::KeyEdits { revision, name, list } in changes::edits(bytes) {
            let key = Bytes::copy_from_slice(&record_name::key_of(name));
            if after < revision && revision <= page.revision && filter.matches(&key) {
                let deletion = Changed { key, value: None, expires_at: None, revision, detail: None };
                let detail = found.entry(revision).or_insert(deletion).detail.get_or_insert_default();
                detail.edits = Some(bytes.slice_ref(list));
            }
        }
        // The cells of a request come just before their header.
        let mut cells = Vec::new();
        for (change, revision) in changes::with_revisions(bytes, entry.totals.revision) {
            if record_name::is_cell(change.name) {
                cells.push(change);
                continue;
            }
            if let Some(reported) = found.get_mut(&revision) {
                describe(reported, &change, &cells);
            }
            cells.clear();
        }
    }
    let mut bytes = 0;
    for change in found.into_values() {
        bytes +=
            change.value.as_ref().map_or(0, Bytes::len) + change.detail.as_deref().map_or(0, Detail::bytes);
        if bytes > 2 * STRING_BYTES && !page.changes.is_empty() {
            page.revision = change.revision - 1;
            return;
        }
        page.changes.push(change);
    }
}

fn describe(reported: &mut Changed, header: &changes::Changed<'_>, cells: &[changes::Changed<'_>]) {
    let Some(value) = &reported.value else { return };
    match cell_of(header).kind() {
        Kind::String if !is_queue(value) || cell_of(header).is_queue() => {
            for cell in cells.iter().filter(|cell| !cell.is_splice()) {
                let Some(subkey) = record_name::subkey_under(header.name, cell.name) else { continue };
                let value = cell_of(cell).value(0).map(|value| Bytes::copy_from_slice(&value.bytes));
                reported.detail.get_or_insert_default().cells.push((Bytes::copy_from_slice(subkey), value));
            }
        }
        Kind::PagedString => {
            // The reader knows the earlier value only under the old name.
            let continued = header.continued_string().filter(|string| !string.is_renamed);
            if let Some(edits) = continued.and_then(|string| string_edits(&string, value)) {
                let detail = Detail { edits: Some(edits), edits_string: true, ..Detail::default() };
                reported.detail.get_or_insert(Box::new(detail));
            }
        }
        kind => reported.detail.get_or_insert_default().collection = Some(kind.name().to_owned()),
    }
}

fn cell_of<'c>(change: &changes::Changed<'c>) -> Cell<'c> {
    change.record.and_then(|record| Cell::decode(record).ok()).unwrap_or_default()
}

/// The changed blocks of a long string. Otherwise each `SETBIT` would add the whole string to a log that never shrinks.
fn string_edits(string: &PagedString<'_>, value: &[u8]) -> Option<Bytes> {
    if value.len() <= WHOLE_STRING_BYTES {
        return None;
    }
    let mut toggled = vec![0; value.len()];
    string.toggle_edits(&mut toggled);
    let changed: Vec<bool> =
        toggled.chunks(BLOCK_BYTES).map(|block| block != [0; BLOCK_BYTES].split_at(block.len()).0).collect();
    let mut edits = Vec::new();
    let mut start = 0;
    for run in changed.chunk_by(PartialEq::eq) {
        let end = value.len().min(start + run.len() * BLOCK_BYTES);
        if run.first() == Some(&true) {
            let operands = [("offset", Number(start as u64)), ("value", Text(value.get(start..end)?))];
            Edit::append(&mut edits, "write", &operands);
        }
        if edits.len() > value.len() / 8 {
            return None;
        }
        start = end;
    }
    Some(edits.into())
}
