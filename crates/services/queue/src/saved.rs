//! The state of a queue as an export reads it and an import writes it.
//!
//! Receipts are revisions of one bucket, so no lease travels. A leased message stays invisible until its lease would have ended.

use bytes::Bytes;
use slipring_model::Error;
use slipring_model::saved_queue::{SavedMessage, SavedQueue};

use crate::header::Stats;
use crate::record::{self, Record};

/// The counters in the value of a key. `None` if the key is no queue.
pub fn stats_in(header: &[u8]) -> Option<Stats> {
    Stats::decode(header)
}

/// Passes the value of each cell of a queue to its argument.
type Scan<'s> = &'s dyn Fn(&mut dyn FnMut(&[u8])) -> Result<(), Error>;

/// The header with the counts of the stored messages, after a recovery has mixed versions of the queue.
///
/// # Errors
/// That of the scan.
pub fn recount(header: &[u8], scan: Scan<'_>) -> Result<Vec<u8>, Error> {
    let mut stats = Stats { waiting: 0, leased: 0, dead: 0, ..Stats::decode(header).unwrap_or_default() };
    scan(&mut |value| {
        let Some(record) = Record::decode(value) else { return };
        match record {
            Record { is_dead: true, .. } => stats.dead += 1,
            Record { lease: 0, .. } => stats.waiting += 1,
            Record { .. } => stats.leased += 1,
        }
        stats.sent = stats.sent.max(record.sequence.saturating_add(1));
    })?;
    Ok(stats.encode())
}

/// Adds a stored cell of a queue.
pub fn add_cell(saved: &mut SavedQueue, subkey: &[u8], value: &Bytes, expires_at: Option<u64>) {
    let id = String::from_utf8_lossy(subkey).into_owned();
    let Some(Record { is_dead, visible_at_ms, sequence, sent_at_ms, attempt, attempts, keeps_id, .. }) =
        Record::decode(value)
    else {
        saved.taken_ids.extend(expires_at.map(|until_ms| (id, until_ms)));
        return;
    };
    let body = record::body_of(value);
    saved.messages.push(SavedMessage {
        id,
        keeps_id,
        body,
        is_dead,
        visible_at_ms,
        sequence,
        sent_at_ms,
        attempt,
        attempts,
    });
}

pub(crate) fn record_of(message: &SavedMessage) -> Record<'_> {
    let SavedMessage { is_dead, visible_at_ms, sequence, sent_at_ms, attempt, attempts, keeps_id, .. } =
        *message;
    Record {
        is_dead,
        visible_at_ms,
        sequence,
        lease: 0,
        sent_at_ms,
        attempt,
        attempts,
        keeps_id,
        body: &message.body,
    }
}
