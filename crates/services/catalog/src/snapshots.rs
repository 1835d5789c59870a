//! Snapshots of all names, for backups. They copy on write: the first change of a name preserves its entry for each snapshot.
//!
//! Invariant: a snapshot is complete until it is `Ended`, and answers nothing afterwards. So a wrong clock can end a snapshot early,
//! but cannot falsify it.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::bodies;
use crate::record::{Id, Snapshot};
use crate::request::{Answer, Refusal};
use crate::tables::{Done, NAMES, PRESERVED, SNAPSHOTS, Tables};

/// The most snapshots of one bucket. Each adds a record to the first change of a name.
pub const SNAPSHOTS_MAX: usize = 16;
/// The approximate number of preserved entries and streams that one request releases.
const STEP_RECORDS: u32 = 128;

pub(crate) fn begin(tables: &mut Tables<'_>, id: Id, for_ms: u64) -> Done<Answer> {
    if tables.get(SNAPSHOTS, &id.0)?.is_some() {
        return renew(tables, id, for_ms);
    }
    if leased(tables)?.len() >= SNAPSHOTS_MAX {
        return Err(Refusal::TooManySnapshots.into());
    }
    lease(tables, id, for_ms)
}

pub(crate) fn renew(tables: &mut Tables<'_>, id: Id, for_ms: u64) -> Done<Answer> {
    check_leased(tables, id)?;
    lease(tables, id, for_ms)
}

pub(crate) fn end(tables: &mut Tables<'_>, id: Id) -> Done<Answer> {
    if tables.get(SNAPSHOTS, &id.0)?.is_some() {
        tables.put(SNAPSHOTS, &id.0, &Snapshot::Ended)?;
    }
    Ok(Answer::Done)
}

/// Must precede each change of a name.
pub(crate) fn preserve(tables: &mut Tables<'_>, name: &[u8]) -> Done<()> {
    for snapshot in leased(tables)? {
        let key = [&snapshot, name].concat();
        if tables.get(PRESERVED, &key)?.is_some() {
            continue;
        }
        let entry = tables.get(NAMES, name)?;
        tables.put(PRESERVED, &key, &entry)?;
        if let Some((body, _)) = entry {
            bodies::retain(tables, body)?;
        }
    }
    Ok(())
}

pub(crate) fn get(tables: &Tables<'_>, id: Id, name: &[u8]) -> Done<Answer> {
    check_leased(tables, id)?;
    match tables.get(PRESERVED, &[&id.0, name].concat())? {
        Some(preserved) => bodies::load(tables, preserved),
        None => bodies::load(tables, tables.get(NAMES, name)?),
    }
}

pub(crate) fn list(tables: &Tables<'_>, id: Id, from: &[u8], limit: u32) -> Done<Answer> {
    check_leased(tables, id)?;
    let current = tables.page(NAMES, (&[], from), limit)?;
    let mut preserved = tables.page(PRESERVED, (&id.0, &[&id.0, from].concat()), limit)?;
    for (key, _) in &mut preserved {
        key.drain(..id.0.len());
    }
    // Beyond the page that ends first, its table may have entries that were not read.
    let ends = [current.last().map(|entry| &entry.0), preserved.last().map(|entry| &entry.0)];
    let Some(last) = ends.into_iter().flatten().min() else { return Ok(Answer::Blobs(Vec::new(), None)) };
    let next = [last.as_slice(), &[0]].concat();
    let mut merged: BTreeMap<_, _> = current.into_iter().map(|(name, entry)| (name, Some(entry))).collect();
    merged.extend(preserved);
    merged.retain(|name, _| *name < next);
    let blobs = merged.into_iter().filter_map(|(name, entry)| Some((Bytes::from(name), entry?.1)));
    Ok(Answer::Blobs(blobs.collect(), Some(next.into())))
}

/// The key of a snapshot that waits for the collector.
pub(crate) fn expired(tables: &Tables<'_>) -> Done<Option<Vec<u8>>> {
    let is_expired = |snapshot: &Snapshot| match snapshot {
        Snapshot::Leased { until_ms } => *until_ms <= tables.now_ms,
        Snapshot::Ended => true,
    };
    Ok(all(tables)?.into_iter().find(|(_, snapshot)| is_expired(snapshot)).map(|(key, _)| key))
}

/// Removes some records of an expired snapshot.
pub(crate) fn collect(tables: &mut Tables<'_>) -> Done<()> {
    let Some(snapshot) = expired(tables)? else { return Ok(()) };
    let page = tables.page(PRESERVED, (&snapshot, &[]), STEP_RECORDS)?;
    if page.is_empty() {
        return tables.remove(SNAPSHOTS, &snapshot).map(drop);
    }
    tables.put(SNAPSHOTS, &snapshot, &Snapshot::Ended)?;
    let mut streams = 0;
    for (key, entry) in page {
        tables.remove(PRESERVED, &key)?;
        if let Some((body, _)) = entry {
            streams += bodies::release(tables, body)?;
        }
        if streams >= STEP_RECORDS as usize {
            break;
        }
    }
    Ok(())
}

fn lease(tables: &mut Tables<'_>, id: Id, for_ms: u64) -> Done<Answer> {
    let until_ms = tables.now_ms.saturating_add(for_ms);
    tables.put(SNAPSHOTS, &id.0, &Snapshot::Leased { until_ms }).map(|()| Answer::Done)
}

fn check_leased(tables: &Tables<'_>, id: Id) -> Done<()> {
    match tables.get(SNAPSHOTS, &id.0)? {
        Some(Snapshot::Leased { .. }) => Ok(()),
        Some(Snapshot::Ended) | None => Err(Refusal::NoSnapshot.into()),
    }
}

fn leased(tables: &Tables<'_>) -> Done<Vec<Vec<u8>>> {
    Ok(all(tables)?
        .into_iter()
        .filter(|(_, snapshot)| *snapshot != Snapshot::Ended)
        .map(|(key, _)| key)
        .collect())
}

fn all(tables: &Tables<'_>) -> Done<Vec<(Vec<u8>, Snapshot)>> {
    tables.page(SNAPSHOTS, (&[], &[]), u32::MAX)
}
