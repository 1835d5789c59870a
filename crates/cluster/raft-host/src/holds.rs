//! Keeps the entries of a log until backups have saved them, and slows writes that would outrun a backup.
//!
//! Invariant: only a reader that makes progress delays writes, and no backup delays a write until it fails. So a broken or slow
//! target costs a gap in the saved log, never an outage.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring_model::{Moment, limits};
use slipring_raft::Log;

/// Entries stay for this long after a reader's last report. That outlasts a failover, or a short outage of the target.
const RETENTION_LEASE: Duration = Duration::from_secs(600);
/// The same lease on a node that lacks disk space or memory.
const SHORT_RETENTION_LEASE: Duration = Duration::from_secs(30);
/// Writes are throttled for this long after a reader's last report.
const THROTTLE_LEASE: Duration = Duration::from_secs(5);
/// A slow target makes reports rare. So the lease of a reader that is behind lasts for two of its intervals, up to this time.
const THROTTLE_LEASE_MAX: Duration = Duration::from_secs(30);
/// The log of a shard that has split stays for this long after a watch's last request, so that its client can reconnect.
const WATCH_LEASE: Duration = Duration::from_secs(10);
/// The log of a shard that has split stays for this long after the archive's last report, which outlasts a change of the leader.
const ARCHIVE_LEASE: Duration = Duration::from_secs(60);
/// The most entries that the logs of one bucket keep for readers. Each costs memory.
const HELD_ENTRIES_MAX: u64 = 1_000_000;
/// A reader is behind once its backlog exceeds this many bytes, which is half of the longest log.
const BACKLOG_BYTES: u64 = 2 * limits::SHARD_LOG_BYTES;
/// The backup schedule is also behind once its backlog spans more than this many milliseconds.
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
    /// The reader needs the entries after this index. `None` releases the hold.
    pub after: Option<u64>,
    /// The bytes that it has saved since its previous report.
    pub saved_bytes: u64,
}

/// The entries of a shard that a reader has not saved.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    /// Their size.
    pub bytes: u64,
    /// Their number.
    pub entries: u64,
    /// The time from the first to the last.
    pub span_ms: u64,
}

/// What the readers of a log ask of the next writes, from the mildest to the strictest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Throttle {
    Open,
    /// Writes wait, but only while they can still meet their deadlines.
    Delay,
    /// Writes wait, even if they are rejected at their deadlines.
    Block,
}

/// The holds on one shard, as this node has heard them.
#[derive(Default)]
pub(crate) struct Holds {
    by_reader: BTreeMap<LogReader, Held>,
    watched_at: Option<Moment>,
}

struct Held {
    /// `None` while the reader is still in the log of the parent, and so needs all of this one.
    after: Option<u64>,
    heard_at: Moment,
    /// The expected time until the next report.
    interval: Duration,
    /// The bytes that clients may write during that interval, if the reader is behind.
    credit_bytes: u64,
    /// Present once the reader has been behind since its report.
    spent: Option<Spent>,
}

/// The entries that use up a credit.
#[derive(Clone, Copy)]
struct Spent {
    /// The counted entries begin after this index.
    after: u64,
    bytes: u64,
}

impl Backlog {
    /// Whether a shard throttles its writers for this reader. `shards` is the bucket's shard count.
    #[must_use]
    pub fn slows_writers(self, reader: LogReader, shards: u8) -> bool {
        self.bytes > BACKLOG_BYTES
            || self.entries > HELD_ENTRIES_MAX / u64::from(shards) / 2
            || reader == LogReader::Schedule && self.span_ms > BACKLOG_MS
    }
}

impl Holds {
    pub(crate) fn note(&mut self, hold: LogHold, now: Moment) {
        let last = self.by_reader.remove(&hold.reader);
        let Some(after) = hold.after else { return };
        // With half of the reader's speed for clients, the backlog shrinks.
        let mut credit_bytes = hold.saved_bytes / 2;
        let mut interval = Duration::ZERO;
        // Only the reports of a reader that was behind show the pace of its target.
        if let Some(last) = last.filter(|_| hold.reader != LogReader::History)
            && let Some(spent) = last.spent
        {
            interval = now.since(last.heard_at).min(THROTTLE_LEASE_MAX / 2);
            // Writes near their deadlines have run without credit.
            credit_bytes = credit_bytes.saturating_sub(spent.bytes.saturating_sub(last.credit_bytes));
        }
        let held = Held { after: Some(after), heard_at: now, interval, credit_bytes, spent: None };
        self.by_reader.insert(hold.reader, held);
    }

    pub(crate) fn note_watch(&mut self, now: Moment) {
        self.watched_at = Some(now);
    }

    /// The holds with which a half of this shard begins. A backup begins again after a split.
    pub(crate) fn for_half(&self) -> Self {
        let inherit = |(reader, held): (&LogReader, &Held)| {
            (*reader, Held { after: None, spent: None, credit_bytes: 0, ..*held })
        };
        let lasting = self.by_reader.iter().filter(|(reader, _)| **reader != LogReader::Backup);
        Self { by_reader: lasting.map(inherit).collect(), watched_at: None }
    }

    /// Whether a watch or the archive has read this log lately, and has not released it.
    pub(crate) fn has_reader(&self, now: Moment) -> bool {
        let archive = self.by_reader.get(&LogReader::Schedule);
        archive.is_some_and(|held| now.since(held.heard_at) < ARCHIVE_LEASE)
            || self.watched_at.is_some_and(|watched_at| now.since(watched_at) < WATCH_LEASE)
    }

    /// Whether a backup reads the shard now.
    pub(crate) fn is_in_backup(&self, now: Moment) -> bool {
        self.by_reader
            .get(&LogReader::Backup)
            .is_some_and(|held| now.since(held.heard_at) < THROTTLE_LEASE_MAX)
    }

    /// Gives up on readers that have stopped, so that a broken target cannot keep a full node from being drained.
    pub(crate) fn release_silent(&mut self, now: Moment) {
        self.by_reader.retain(|_, held| now.since(held.heard_at) < SHORT_RETENTION_LEASE);
    }

    /// The last index up to which the log may be compacted. `shards` is the bucket's shard count.
    pub(crate) fn compactable(&self, log: &Log, shards: u8, now: Moment) -> u64 {
        let live = self.by_reader.values().filter(|held| held.is_live(log, now, RETENTION_LEASE));
        let oldest = live.map(|held| held.after(log)).min().unwrap_or(u64::MAX);
        oldest.max(log.last().index.saturating_sub(HELD_ENTRIES_MAX / u64::from(shards)))
    }

    /// Whether the leader may append another entry. With `spares_writers`, the schedule prefers a gap to any delay.
    pub(crate) fn throttle(&mut self, log: &Log, shards: u8, spares_writers: bool, now: Moment) -> Throttle {
        let last = log.last().index;
        let mut throttle = Throttle::Open;
        for (&reader, held) in &mut self.by_reader {
            if spares_writers && reader == LogReader::Schedule
                || !held.is_live(log, now, THROTTLE_LEASE_MAX)
                || held.after(log) >= last
                || !held.backlog(log).slows_writers(reader, shards)
            {
                continue;
            }
            let after = held.spent.map_or(last, |spent| spent.after);
            let bytes = log.bytes_between(after, last);
            held.spent = Some(Spent { after, bytes });
            if held.is_live(log, now, THROTTLE_LEASE.max(2 * held.interval)) && bytes > held.earned_bytes(now)
            {
                // A backup can read a shard again, but an audit log cannot replace the entries that it has missed.
                let asked = if reader == LogReader::History { Throttle::Block } else { Throttle::Delay };
                throttle = throttle.max(asked);
            }
        }
        throttle
    }
}

impl Held {
    fn after(&self, log: &Log) -> u64 {
        self.after.unwrap_or(log.base().index)
    }

    /// A reader whose next entry has left the log must begin again anyway.
    fn is_live(&self, log: &Log, now: Moment, lease: Duration) -> bool {
        now.since(self.heard_at) < lease && self.after(log) >= log.base().index
    }

    fn backlog(&self, log: &Log) -> Backlog {
        let (after, last) = (self.after(log), log.last().index);
        let oldest_ms = log.at(after + 1).map_or(u64::MAX, |(_, totals)| totals.time_ms);
        Backlog {
            bytes: log.bytes_between(after, last),
            entries: last - after,
            span_ms: log.totals().time_ms.saturating_sub(oldest_ms),
        }
    }

    /// The credit is spread over the interval. Otherwise one writer would spend it at once, and all would wait for the next report.
    fn earned_bytes(&self, now: Moment) -> u64 {
        let passed = now.since(self.heard_at);
        if passed >= self.interval {
            return self.credit_bytes;
        }
        (u128::from(self.credit_bytes) * passed.as_micros() / self.interval.as_micros()) as u64
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use slipring_raft::{Base, Body, Entry, EntryId, Totals};

    use super::*;

    const MIB: u64 = 1 << 20;
    const START: Moment = Moment(0);

    fn append(log: &mut Log, changes: &Bytes, time_ms: u64) {
        log.push(&Entry {
            id: EntryId { term: 1, index: log.last().index + 1 },
            totals: Totals { time_ms, ..Totals::default() },
            body: Body::Changes { changes: changes.clone(), notes: slipring_raft::Notes::default() },
        });
    }

    fn report(after: Option<u64>, saved_bytes: u64) -> LogHold {
        LogHold { reader: LogReader::Schedule, after, saved_bytes }
    }

    fn is_open(holds: &mut Holds, log: &Log, now: Moment) -> bool {
        holds.throttle(log, 1, false, now) == Throttle::Open
    }

    /// A log in which a reader at index 0 is far behind.
    fn long_log() -> Log {
        let changes = Bytes::from(vec![0; MIB as usize]);
        let mut log = Log::new(Base::default());
        for _ in 0..200 {
            append(&mut log, &changes, 0);
        }
        log
    }

    #[test]
    fn rare_reports_of_a_slow_target_give_a_steady_pace() {
        const TICKS_PER_REPORT: u64 = 120;
        let changes = Bytes::from(vec![0; MIB as usize / 16]);
        let mut log = long_log();
        let mut holds = Holds::default();
        let mut writes_by_second = BTreeMap::<u64, u64>::new();
        for tick in 0..5 * TICKS_PER_REPORT {
            let now = START.after(Duration::from_millis(100 * tick));
            if tick % TICKS_PER_REPORT == 0 {
                holds.note(report(Some(tick / 10), 12 * MIB), now);
            }
            let writes = writes_by_second.entry(tick / 10).or_default();
            // The writer offers 2.5 MiB a second, and the target stores 1 MiB.
            for _ in 0..4 {
                if is_open(&mut holds, &log, now) {
                    append(&mut log, &changes, 0);
                    *writes += 1;
                }
            }
        }
        let settled: Vec<u64> = writes_by_second.into_values().skip(36).collect();
        assert!(settled.iter().all(|writes| (6..=10).contains(writes)), "{settled:?}");
    }

    #[test]
    fn only_an_audit_log_lets_writes_fail_and_only_the_schedule_spares_writers() {
        for (reader, throttled, spared) in [
            (LogReader::Schedule, Throttle::Delay, Throttle::Open),
            (LogReader::Backup, Throttle::Delay, Throttle::Delay),
            (LogReader::History, Throttle::Block, Throttle::Block),
        ] {
            let mut log = long_log();
            let mut holds = Holds::default();
            holds.note(LogHold { reader, after: Some(0), saved_bytes: 0 }, START);
            assert!(is_open(&mut holds, &log, START), "each report admits one entry");
            append(&mut log, &Bytes::from_static(b"write"), 0);
            assert_eq!(holds.throttle(&log, 1, false, START), throttled);
            assert_eq!(holds.throttle(&log, 1, true, START), spared);
            assert_eq!(holds.compactable(&log, 1, START), 0);
        }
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
                    for tick in 0..10 {
                        let now = now.after(Duration::from_millis(100 * tick));
                        while log.last().index < before + offered_per_second && is_open(&mut holds, &log, now)
                        {
                            append(&mut log, &changes, second * 1_000);
                        }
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
    fn reader_of_a_parent_keeps_its_log_and_those_of_the_halves() {
        let mut parent = Holds::default();
        assert!(!parent.has_reader(START));
        parent.note(report(Some(5_000), 0), START);
        let mut half = parent.for_half();
        assert_eq!(half.compactable(&long_log(), 2, START), 0);
        half.note(report(Some(150), 0), START);
        assert_eq!(half.compactable(&long_log(), 2, START), 150);

        assert!(parent.has_reader(START.after(WATCH_LEASE)));
        assert!(!parent.has_reader(START.after(ARCHIVE_LEASE)), "the archive has stopped");
        parent.note(report(None, 0), START);
        assert!(!parent.has_reader(START), "the archive has all entries");
        parent.note_watch(START);
        assert!(parent.has_reader(START) && !parent.has_reader(START.after(WATCH_LEASE)));
    }

    #[test]
    fn silent_reader_frees_the_writes_first_and_the_log_later() {
        let changes = Bytes::from(vec![0; MIB as usize]);
        let mut log = Log::new(Base::default());
        let mut holds = Holds::default();
        holds.note(report(Some(0), 0), START);
        while is_open(&mut holds, &log, START) {
            append(&mut log, &changes, 0);
        }
        assert!(is_open(&mut holds, &log, START.after(THROTTLE_LEASE)));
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
