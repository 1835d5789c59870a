//! The changes of blobs that wait for the audit log: a transactional outbox.
//!
//! Invariant: while the journal is open, each change commits together with its event, which gets the next revision.

use bytes::Bytes;

use crate::record::{Action, Event, Info, Journal};
use crate::request::Answer;
use crate::tables::{Done, EVENTS, JOURNAL, Tables};

/// Beyond this many waiting events the oldest one is dropped, so an outage of the audit log neither stops writes nor fills the disk.
pub(crate) const EVENTS_MAX: u64 = if cfg!(test) { 100 } else { 250_000 };
/// The most events that one request removes.
const STEP_RECORDS: u32 = 1024;

pub(crate) fn open(tables: &mut Tables<'_>, reader: u64) -> Done<Answer> {
    let revision = match tables.get(JOURNAL, &[])? {
        None => 0,
        // A restore can bring a former reader back. The skipped revision shows it that changes were not recorded.
        Some(Journal { reader: None, revision }) => revision + 1,
        Some(journal) => journal.revision,
    };
    tables.put(JOURNAL, &[], &Journal { reader: Some(reader), revision })?;
    Ok(Answer::Events { revision, events: Vec::new() })
}

pub(crate) fn close(tables: &mut Tables<'_>, reader: u64) -> Done<Answer> {
    let journal = state(tables)?;
    // The request of a former reader may be late.
    if journal.reader == Some(reader) {
        tables.put(JOURNAL, &[], &Journal { reader: None, ..journal })?;
    }
    Ok(Answer::Done)
}

pub(crate) fn record(tables: &mut Tables<'_>, action: Action, name: &[u8], info: &Info) -> Done<()> {
    let mut journal = state(tables)?;
    if journal.reader.is_none() {
        return Ok(());
    }
    journal.revision += 1;
    let event = Event {
        revision: journal.revision,
        at_ms: tables.now_ms,
        actor: tables.actor.clone(),
        action,
        name: Bytes::copy_from_slice(name),
        bytes: info.bytes,
        root: info.root,
    };
    tables.put(EVENTS, &journal.revision.to_be_bytes(), &event)?;
    if let Some(oldest) = journal.revision.checked_sub(EVENTS_MAX) {
        tables.remove(EVENTS, &oldest.to_be_bytes())?;
    }
    tables.put(JOURNAL, &[], &journal)
}

pub(crate) fn read(tables: &Tables<'_>, after: u64, limit: u32) -> Done<Answer> {
    let page = tables.page(EVENTS, (&[], &after.saturating_add(1).to_be_bytes()), limit)?;
    let events = page.into_iter().map(|(_, event)| event).collect();
    Ok(Answer::Events { revision: state(tables)?.revision, events })
}

pub(crate) fn trim(tables: &mut Tables<'_>, until: u64) -> Done<Answer> {
    for (key, event) in tables.page(EVENTS, (&[], &[]), STEP_RECORDS)? {
        if event.revision <= until {
            tables.remove(EVENTS, &key)?;
        }
    }
    Ok(Answer::Done)
}

fn state(tables: &Tables<'_>) -> Done<Journal> {
    Ok(tables.get(JOURNAL, &[])?.unwrap_or_default())
}
