//! Finds the flushes in the archived logs of a bucket.
//!
//! Only a large flush and a flush across shards leave a record of their own. Any other is an entry that deletes all keys of its shard,
//! so the search follows a sample of the live keys. It cannot tell such a flush from a `DEL` of the same keys.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::RangeInclusive;

use slipring_model::{Position, record_name};
use slipring_node::backup::SavedEntry;
use slipring_service::SavedRecord;
use slipring_service::keyspace::is_flush_mark;
use slipring_service::ledger::{self, Line};

use super::cut::{Logs, Source};
use crate::error::Error;
use crate::layers::State;
use crate::replay::each_entry;

/// The most keys that the search follows in a shard. A flush without a mark deletes far fewer.
const SAMPLE_KEYS_MAX: usize = 65_536;
/// The shards and the buckets of one flush are emptied within so many milliseconds.
pub(super) const FLUSH_SPAN_MS: u64 = 2_000;

/// The live keys of a shard, by the hashes of their names.
#[derive(Default)]
struct Sample(HashMap<u64, SampledKey>);

struct SampledKey {
    position: Position,
    expires_at: Option<u64>,
    /// Whether no archived entry has written it.
    is_from_backup: bool,
}

/// What the log of one shard shows. All times are Unix milliseconds.
#[derive(Clone, Default)]
struct Findings {
    /// The entries with the record of a flush.
    recorded_ms: Vec<u64>,
    /// The entries that have deleted all keys.
    emptied_ms: Vec<u64>,
    /// The times without any key. Close ones are joined.
    empty: Vec<RangeInclusive<u64>>,
    /// The revision after the last entry.
    revision: u64,
}

/// The Unix milliseconds at which the flushes after the backup begin. Without `has_plain_keys`, only recorded flushes count, because
/// the buckets of locks and queues become empty all the time.
pub(super) fn find(sources: &[Source<'_>], has_plain_keys: bool) -> Result<Vec<u64>, Error> {
    if sources
        .iter()
        .flat_map(|source| source.logs.all().into_iter().skip(1))
        .all(|(_, log)| log.files.is_empty())
    {
        return Ok(Vec::new());
    }
    let mut shards = Vec::new();
    for source in sources {
        shards.extend(search(source)?);
    }
    Ok(flushes_of(&shards, has_plain_keys))
}

fn flushes_of(shards: &[Findings], has_plain_keys: bool) -> Vec<u64> {
    let mut flushes = Vec::new();
    for shard in shards {
        flushes.extend(&shard.recorded_ms);
        // Any deletion may empty one of several small shards.
        let is_flush =
            |at_ms: &&u64| has_plain_keys && shards.iter().all(|other| other.is_empty_near(**at_ms));
        flushes.extend(shard.emptied_ms.iter().filter(is_flush));
    }
    flushes.sort_unstable();
    flushes
}

/// The findings for each shard at the end of the logs. Those of a half include those of its parent.
fn search(source: &Source<'_>) -> Result<Vec<Findings>, Error> {
    let mut sample = Sample::default();
    let mut state = State::of(source.part.layers.iter().map(|layer| (source.files, layer)))?;
    while sample.0.len() < SAMPLE_KEYS_MAX
        && let Some((_, header)) = state.headers.next_if(|_| true)?
    {
        sample.add(&header, true);
    }
    drop(state);
    let mut findings = Findings::default();
    findings.note_emptiness(sample.0.is_empty(), 0);
    let saved_index = source.part.log.as_ref().map_or(0, |log| log.last.index);
    search_logs(&source.logs, saved_index, sample, findings)
}

fn search_logs(
    logs: &Logs<'_>,
    saved_index: u64,
    mut sample: Sample,
    mut findings: Findings,
) -> Result<Vec<Findings>, Error> {
    each_entry(&logs.runs, None, &mut |entry| {
        findings.note(&entry, entry.mark.index <= saved_index, &mut sample);
        Ok(())
    })?;
    let [lower, upper] = logs.halves.as_slice() else { return Ok(vec![findings]) };
    let upper_sample = Sample(sample.0.extract_if(|_, key| key.position >= upper.start).collect());
    let mut all = search_logs(lower, saved_index, sample, findings.clone())?;
    all.extend(search_logs(upper, saved_index, upper_sample, findings)?);
    Ok(all)
}

impl Sample {
    fn add(&mut self, record: &SavedRecord, is_from_backup: bool) {
        let Some(write) = record.writes.last() else { return };
        if record_name::is_key(&record.name) && self.0.len() < SAMPLE_KEYS_MAX {
            let key = SampledKey {
                position: Position::of(&record.name),
                expires_at: write.expires_at,
                is_from_backup,
            };
            self.0.insert(hash_of(record), key);
        }
    }

    /// Follows an entry. Returns whether it deletes all keys as a flush would.
    fn apply(&mut self, entry: &SavedEntry, is_from_backup: bool) -> bool {
        let mut deleted = 0;
        let mut rewritten = 0;
        let mut deletes_saved_key = false;
        for record in &entry.records {
            let Some(key) = self.0.remove(&hash_of(record)) else { continue };
            if !record.writes.is_empty() {
                // A client may write a key again in the entry that has flushed it.
                rewritten += 1;
            } else if key.expires_at.is_none_or(|at_ms| at_ms > entry.mark.time_ms) {
                deleted += 1;
                deletes_saved_key |= key.is_from_backup;
            }
        }
        let touches_all = self.0.is_empty();
        for record in &entry.records {
            self.add(record, is_from_backup);
        }
        // A lone list of jobs comes and goes without any flush.
        let is_notable = deleted > 1 || deletes_saved_key && self.0.is_empty();
        touches_all && deleted > rewritten && is_notable
    }
}

impl Findings {
    fn note(&mut self, entry: &SavedEntry, is_from_backup: bool, sample: &mut Sample) {
        let at_ms = entry.mark.time_ms;
        // A split copies the mark of an earlier flush, and that copy keeps its revision.
        let is_new_mark = |record: &SavedRecord| {
            is_flush_mark(&record.name) && !record.writes.is_empty() && record.revision > self.revision
        };
        let has_mark = entry.records.iter().any(is_new_mark);
        self.revision = entry.mark.revision;
        if has_mark {
            // The later entries that remove these keys belong to the same flush.
            sample.0.clear();
        }
        let empties = sample.apply(entry, is_from_backup);
        if !is_from_backup && (has_mark || entry.records.iter().any(prepares_flush)) {
            add_time(&mut self.recorded_ms, at_ms);
        } else if !is_from_backup && empties {
            add_time(&mut self.emptied_ms, at_ms);
        }
        if empties {
            self.note_emptiness(true, at_ms);
        }
        self.note_emptiness(sample.0.is_empty(), at_ms);
    }

    fn note_emptiness(&mut self, is_empty: bool, at_ms: u64) {
        match self.empty.last_mut() {
            Some(last) if is_empty && at_ms <= last.end().saturating_add(FLUSH_SPAN_MS) => {
                *last = *last.start()..=u64::MAX;
            }
            _ if is_empty => self.empty.push(at_ms..=u64::MAX),
            Some(last) if *last.end() == u64::MAX => *last = *last.start()..=at_ms,
            _ => {}
        }
    }

    fn is_empty_near(&self, at_ms: u64) -> bool {
        let next = self.empty.partition_point(|time| time.end().saturating_add(FLUSH_SPAN_MS) < at_ms);
        self.empty.get(next).is_some_and(|time| *time.start() <= at_ms.saturating_add(FLUSH_SPAN_MS))
    }
}

fn add_time(times_ms: &mut Vec<u64>, at_ms: u64) {
    if times_ms.last().is_none_or(|last| at_ms > last.saturating_add(FLUSH_SPAN_MS)) {
        times_ms.push(at_ms);
    }
}

/// A flush across shards counts from its decision, which lies between this record and the deletions.
fn prepares_flush(record: &SavedRecord) -> bool {
    ledger::line_number(&record.name).is_some()
        && matches!(Line::decode(&record.value()), Ok(Line::Prepared { writes, .. }) if writes.flushes)
}

fn hash_of(record: &SavedRecord) -> u64 {
    let mut hasher = DefaultHasher::new();
    record.name.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use slipring_node::backup::LogMark;
    use slipring_service::SavedWrite;

    use super::*;

    const SECOND: u64 = 1_000;

    /// `+a` writes a key, `~a` writes one that has expired, and `-a` deletes one.
    fn record(change: &str) -> SavedRecord {
        let (sign, name) = change.split_at(1);
        let write = SavedWrite { value: Some(Bytes::new()), expires_at: (sign == "~").then_some(1), kind: 0 };
        let writes = if sign == "-" { Vec::new() } else { vec![write] };
        SavedRecord { writes, ..SavedRecord::removed(Bytes::copy_from_slice(name.as_bytes())) }
    }

    /// The first entry is in the backup. The others follow every ten seconds.
    fn findings(log: &str) -> Findings {
        let mut findings = Findings::default();
        let mut sample = Sample::default();
        for (index, changes) in (0..).zip(log.split('|')) {
            let mark = LogMark { index, time_ms: index * 10 * SECOND, ..LogMark::default() };
            let entry = SavedEntry { mark, records: changes.split_whitespace().map(record).collect() };
            findings.note(&entry, index == 0, &mut sample);
        }
        findings
    }

    fn flush_seconds(logs: &[&str]) -> Vec<u64> {
        let shards: Vec<_> = logs.iter().map(|log| findings(log)).collect();
        flushes_of(&shards, true).iter().map(|at_ms| at_ms / SECOND).collect()
    }

    #[test]
    fn deletion_of_all_keys_is_a_flush() {
        assert_eq!(flush_seconds(&["+a +b | +c | -a -b -c | +d +e | -d -e"]), [20, 40]);
        assert_eq!(flush_seconds(&["+a | -a"]), [10]);
        assert_eq!(flush_seconds(&["+a +b +c | -a -b +c +d"]), [10]);
        assert_eq!(flush_seconds(&["+a +b | -a -b", "+c | -c", ""]), [10, 10]);
    }

    #[test]
    fn usual_work_is_no_flush() {
        for logs in [
            &["+a +b +c | -a -b"][..],
            &[" | +jobs | -jobs | +jobs | -jobs"],
            &["~a ~b | -a -b"],
            &["+a | -a +b"],
            &["+a +b | -a -b", "+c"],
            &["+a +b | -a -b", " | | ", "+c | | +d"],
        ] {
            assert_eq!(flush_seconds(logs), [0; 0], "{logs:?}");
        }
    }
}
