//! The state of a queue as an export reads it and an import writes it.
//!
//! Receipts are revisions of one bucket, so no lease travels. A leased message stays invisible until its lease would have ended.

use bytes::Bytes;
use slipring_interchange::native::{SavedMessage, SavedQueue};

use crate::header::Stats;
use crate::record::{self, Record};

/// The counters in the value of a key. `None` if the key is no queue.
pub fn stats_in(header: &[u8]) -> Option<Stats> {
    Stats::decode(header)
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
