//! Keeps the entries of a log until backups have saved them, and slows writes that would outrun a backup.
//!
//! Invariant: only a reader that makes progress delays writes. So a broken target costs a gap in the saved log, never an outage.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring_model::{Moment, limits};
use slipring_shard::Log;

/// Entries stay for so long after a reader's last report. That outlasts a failover, or a short outage of the target.
const RETENTION_LEASE: Duration = Duration::from_secs(600);
/// The same lease on a node that lacks disk space or memory.
const SHORT_RETENTION_LEASE: Duration = Duration::from_secs(30);
/// Writes wait for at most so long after that report.
const THROTTLE_LEASE: Duration = Duration::from_secs(5);
/// The most entries that the logs of one bucket keep for readers. Each costs memory.
const HELD_ENTRIES_MAX: u64 = 1_000_000;
/// A reader is behind with a backlog of so many bytes, which is half of the longest log.
const BACKLOG_BYTES: u64 = 2 * limits::SHARD_LOG_BYTES;
/// The schedule is also behind if its backlog spans so many milliseconds.
const BACKLOG_MS: u64 = 30_000;

/// A program that saves the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LogReader {
    /// The schedule, which archives every entry.
    Schedule,
    /// A backup, which needs the entries while it reads the shard.
    Backup,
    /// An audit log with values.
    History,
}

/// The report of a reader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogHold {
    /// The reader.
    pub reader: LogReader,
    /// It needs the entries after this index. `None` releases the hold.
    pub after: Option<u64>,
    /// The bytes that it has saved since its previous report.
    pub saved_bytes: u64,
}

/// The holds on one shard, as this node has heard them.
#[derive(Default)]
pub(crate) struct Holds(BTreeMap<LogReader, Held>);

struct Held {
    after: u64,
    heard_at: Moment,
    /// The bytes that clients may write until the next report, if the reader is behind.
    credit_bytes: u64,
    /// The entries after this index use up the credit.
    credit_from: Option<u64>,
}

impl Holds {
    pub(crate) fn note(&mut self, hold: LogHold, now: Moment) {
        let Some(after) = hold.after else {
            self.0.remove(&hold.reader);
            return;
        };
        // With half of the reader's speed for clients, the backlog shrinks.
        let credit_bytes = hold.saved_bytes / 2;
        self.0.insert(hold.reader, Held { after, heard_at: now, credit_bytes, credit_from: None });
    }

    /// Gives up on readers that have stopped, so that a broken target cannot keep a full node from being drained.
    pub(crate) fn release_silent(&mut self, now: Moment) {
        self.0.retain(|_, held| now.since(held.heard_at) < SHORT_RETENTION_LEASE);
    }

    /// The last index up to which the log may be compacted, in a bucket with so many shards.
    pub(crate) fn compactable(&self, log: &Log, shards: u8, now: Moment) -> u64 {
        let live = self.0.values().filter(|held| held.is_live(log, now, RETENTION_LEASE));
        let oldest = live.map(|held| held.after).min().unwrap_or(u64::MAX);
        oldest.max(log.last().index.saturating_sub(HELD_ENTRIES_MAX / u64::from(shards)))
    }

    /// Whether the leader may append another entry.
    pub(crate) fn admits_writes(&mut self, log: &Log, shards: u8, now: Moment) -> bool {
        let last = log.last().index;
        for (reader, held) in &mut self.0 {
            if !held.is_live(log, now, THROTTLE_LEASE) || held.after >= last {
                continue;
            }
            let oldest_ms = log.at(held.after + 1).map_or(u64::MAX, |(_, totals)| totals.time_ms);
            let is_late = log.totals().time_ms.saturating_sub(oldest_ms) > BACKLOG_MS;
            let is_behind = log.bytes_between(held.after, last) > BACKLOG_BYTES
                || last - held.after > HELD_ENTRIES_MAX / u64::from(shards) / 2
                || *reader == LogReader::Schedule && is_late;
            if is_behind && log.bytes_between(*held.credit_from.get_or_insert(last), last) > held.credit_bytes
            {
                return false;
            }
        }
        true
    }
}

impl Held {
    /// A reader whose next entry has left the log must begin again anyway.
    fn is_live(&self, log: &Log, now: Moment, lease: Duration) -> bool {
        now.since(self.heard_at) < lease && self.after >= log.base().index
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use slipring_shard::{Base, Body, Entry, EntryId, Totals};

    use super::*;

    const MIB: u64 = 1 << 20;
    const START: Moment = Moment(0);

    fn append(log: &mut Log, changes: &Bytes, time_ms: u64) {
        log.push(&Entry {
            id: EntryId { term: 1, index: log.last().index + 1 },
            totals: Totals { time_ms, ..Totals::default() },
            body: Body::Changes { changes: changes.clone(), receipts: Bytes::new() },
        });
    }

    fn report(after: Option<u64>, saved_bytes: u64) -> LogHold {
        LogHold { reader: LogReader::Schedule, after, saved_bytes }
    }

    #[test]
    fn no_rate_of_writes_outruns_a_reader() {
        for entry_bytes in [MIB / 16, MIB, 20 * MIB] {
            for offered_per_second in [2, 70, 5_000] {
                let changes = Bytes::from(vec![0; entry_bytes as usize]);
                let mut log = Log::new(Base::default());
                let mut holds = Holds::default();
                let mut saved = 0;
                for second in 0..2_000 {
                    let now = START.after(Duration::from_secs(second));
                    let before = log.last().index;
                    let next = log.run_end(saved + 1, 4 * MIB).min(before);
                    holds.note(report(Some(next), log.bytes_between(saved, next)), now);
                    saved = next;
                    for _ in 0..offered_per_second {
                        if !holds.admits_writes(&log, 1, now) {
                            break;
                        }
                        append(&mut log, &changes, second * 1_000);
                    }
                    assert!(log.last().index > before, "writes go on");
                    assert!(log.bytes_between(saved, log.last().index) < 2 * BACKLOG_BYTES);
                    assert_eq!(holds.compactable(&log, 1, now), saved);
                    let (_, oldest) = log.at(saved + 1).expect("it was just written");
                    assert!(second * 1_000 - oldest.time_ms < 60_000);
                }
            }
        }
    }

    #[test]
    fn silent_reader_frees_the_writes_first_and_the_log_later() {
        let changes = Bytes::from(vec![0; MIB as usize]);
        let mut log = Log::new(Base::default());
        let mut holds = Holds::default();
        holds.note(report(Some(0), 0), START);
        while holds.admits_writes(&log, 1, START) {
            append(&mut log, &changes, 0);
        }
        assert!(holds.admits_writes(&log, 1, START.after(THROTTLE_LEASE)));
        assert_eq!(holds.compactable(&log, 1, START.after(THROTTLE_LEASE)), 0);
        assert_eq!(holds.compactable(&log, 1, START.after(RETENTION_LEASE)), u64::MAX);
        holds.release_silent(START.after(THROTTLE_LEASE));
        assert_eq!(holds.compactable(&log, 1, START), 0);
        holds.release_silent(START.after(SHORT_RETENTION_LEASE));
        assert_eq!(holds.compactable(&log, 1, START), u64::MAX);
        holds.note(report(Some(0), 0), START);
        holds.note(report(None, 0), START);
        assert_eq!(holds.compactable(&log, 1, START), u64::MAX);
    }
}
