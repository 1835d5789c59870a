//! Fills a snapshot from the shards of strong buckets, and follows their logs.
//!
//! It notes the end of each log, and then reads pages and entries alternately. A page is never older than the entries before it, so
//! it drops the entries for positions that it has yet to read. Once all pages are read, each step ends at one time in all logs.
//!
//! Invariant: no shard of a bucket gets a further entry up to the time at which a step has ended.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use slipring_model::{BucketId, Error, ErrorKind, Position, planted, record_name};
use slipring_service::SavedRecord;
use slipring_service::keyspace::is_flush_mark;
use slipring_wire::{LogMark, SavedEntry, SavedPage, ShardedBucket, SnapshotStep};

use crate::snapshot::{Snapshot, Step};
use crate::store::{Changes, Place};

/// The logs are read at least this often, before their shards drop entries.
const FETCH_INTERVAL: Duration = Duration::from_millis(250);
/// The most bytes of entries that wait for a step.
const BACKLOG_BYTES_MAX: usize = 256 * 1024 * 1024;
/// A step takes no further entry after this many bytes.
const STEP_BYTES: usize = if cfg!(test) { 512 } else { 8 * 1024 * 1024 };
/// The most keys of one bucket that [`Missed`] names.
const MISSED_KEYS_MAX: usize = 1_000_000;

/// The last entry of each shard that a snapshot contains.
pub type Marks = BTreeMap<ShardedBucket, Vec<LogMark>>;

/// The way to the shards.
pub trait Shards {
    /// The answer to a step. It repeats the step while nodes fail.
    ///
    /// # Errors
    /// `Conflict`: the bucket has split or was replaced, or the log no longer has the entries. A new snapshot may succeed.
    fn ask(&mut self, bucket: ShardedBucket, step: SnapshotStep) -> Result<Bytes, Error>;

    /// The longest time between two reads of the logs. With zero, no question depends on a clock.
    fn fetch_interval(&self) -> Duration {
        FETCH_INTERVAL
    }
}

/// For each bucket whose changes since an earlier snapshot are known: the names of the headers that may have changed.
pub type Missed = BTreeMap<BucketId, BTreeSet<Bytes>>;

/// The logs of some strong buckets.
pub struct Feed<'s> {
    shards: Box<dyn Shards + 's>,
    buckets: Vec<BucketLog>,
    backlog_bytes: usize,
    fetched_at: Instant,
    /// Empty after the fill.
    missed: Missed,
}

struct BucketLog {
    bucket: ShardedBucket,
    shards: Vec<ShardLog>,
    /// The snapshot has changes up to this Unix millisecond, so no step may end before it.
    changed_ms: u64,
}

struct ShardLog {
    /// The last entry that the snapshot has, and the last one that was read.
    taken: LogMark,
    fetched: LogMark,
    backlog: VecDeque<SavedEntry>,
}

impl<'s> Feed<'s> {
    /// Begins after the marks of an earlier snapshot, in each bucket whose logs still have them, and otherwise at the ends of the logs.
    ///
    /// # Errors
    /// Those of [`Shards::ask`]. So it is for all methods.
    pub fn new(
        shards: Box<dyn Shards + 's>,
        buckets: &[ShardedBucket],
        since: &Marks,
    ) -> Result<Self, Error> {
        let mut feed = Self {
            shards,
            buckets: Vec::new(),
            backlog_bytes: 0,
            fetched_at: Instant::now(),
            missed: Missed::new(),
        };
        for &bucket in buckets.iter().collect::<BTreeSet<_>>() {
            if let Some(marks) = since.get(&bucket) {
                let mut log = BucketLog::after(bucket, marks);
                let mut backlog_bytes = feed.backlog_bytes;
                match log.fetch(&mut *feed.shards, &mut backlog_bytes) {
                    Ok(()) => {
                        feed.backlog_bytes = backlog_bytes;
                        feed.missed.insert(bucket.id, BTreeSet::new());
                        feed.buckets.push(log);
                        continue;
                    }
                    Err(error) if error.kind == ErrorKind::Conflict => {}
                    Err(error) => return Err(error),
                }
            }
            let marks: Vec<LogMark> = ask(&mut *feed.shards, bucket, SnapshotStep::Marks)?;
            feed.buckets.push(BucketLog::after(bucket, &marks));
        }
        Ok(feed)
    }

    /// The marks after the last step.
    #[must_use]
    pub fn marks(&self) -> Marks {
        self.buckets
            .iter()
            .map(|log| (log.bucket, log.shards.iter().map(|shard| shard.taken).collect()))
            .collect()
    }

    /// Fills an empty snapshot, up to a moment after the call. `show` gets the share that is done. Returns the changes since the marks
    /// at which the feed began.
    pub fn fill(&mut self, snapshot: &mut Snapshot, show: &mut dyn FnMut(f64)) -> Result<Missed, Error> {
        for (number, bucket) in self.sharded_buckets().into_iter().enumerate() {
            let mut next = Some(Position(0));
            while let Some(from) = next {
                show((number as f64 + from.0 as f64 / u64::MAX as f64) / self.buckets.len() as f64);
                self.keep_up()?;
                self.absorb(snapshot, Some((bucket.id, from)))?;
                let shard = from.shard(bucket.shards);
                let log = self.buckets.get(number).and_then(|log| log.shards.get(usize::from(shard)));
                let index = log.ok_or_else(unreadable)?.taken.index;
                let page: SavedPage = ask(&mut *self.shards, bucket, SnapshotStep::Page { from, index })?;
                snapshot.load(bucket.id, &page.records)?;
                next = page.next.or(Position::of_shard(shard, bucket.shards)
                    .end()
                    .0
                    .checked_add(1)
                    .map(Position));
            }
        }
        // No page is newer than these entries.
        self.fetch()?;
        self.absorb(snapshot, None)?;
        let step = self.step(snapshot)?;
        for (bucket, name) in snapshot.changed_keys(&step) {
            note_missed(&mut self.missed, bucket, &name);
        }
        for log in self.buckets.iter().filter(|log| !snapshot.flushes(&step, log.bucket).is_empty()) {
            self.missed.remove(&log.bucket.id);
        }
        snapshot.apply(step)?;
        Ok(std::mem::take(&mut self.missed))
    }

    /// The next changes. The caller must apply them to the snapshot before it asks again.
    pub fn step(&mut self, snapshot: &Snapshot) -> Result<Step, Error> {
        self.fetch()?;
        let (end_ms, is_latest) = self.end_of_step();
        if self.buckets.len() > 1 && self.backlog_bytes > 0 {
            // A key that moves between two databases is written before it is deleted. The logs were read one after the other, so only
            // a later look is sure to find the write that precedes a known deletion.
            std::thread::sleep(Duration::from_millis(1));
            self.fetch()?;
        }
        let mut changes = Changes::new();
        for log in &mut self.buckets {
            let end_ms = log
                .changes()
                .map(|(at_ms, _)| at_ms)
                .filter(|at_ms| *at_ms <= end_ms)
                .fold(log.changed_ms, u64::max);
            // Planted bug: a step ends at a time up to which a shard can still get entries.
            while log.shards.len() > 1
                && log.shards.iter().any(|shard| shard.fetched.time_ms <= end_ms)
                && !planted("SnapshotSkipsPassTime")
            {
                self.shards.ask(log.bucket, SnapshotStep::PassTime(end_ms))?;
                log.fetch(&mut *self.shards, &mut self.backlog_bytes)?;
            }
            let bucket = log.bucket.id;
            log.take(end_ms, &mut self.backlog_bytes, &mut |record| {
                snapshot.add(&mut changes, Place::of(bucket, &record.name), record)
            })?;
        }
        snapshot.step(changes, &self.sharded_buckets(), is_latest)
    }

    /// Reads the logs if that is due. A caller with long work between two steps must call this often.
    pub fn keep_up(&mut self) -> Result<(), Error> {
        if self.fetched_at.elapsed() >= self.shards.fetch_interval() { self.fetch() } else { Ok(()) }
    }

    fn sharded_buckets(&self) -> Vec<ShardedBucket> {
        self.buckets.iter().map(|log| log.bucket).collect()
    }

    fn fetch(&mut self) -> Result<(), Error> {
        for log in &mut self.buckets {
            log.fetch(&mut *self.shards, &mut self.backlog_bytes)?;
        }
        self.fetched_at = Instant::now();
        Ok(())
    }

    /// Writes all entries to a snapshot that is being filled, except for the positions from `unread` on.
    fn absorb(&mut self, snapshot: &mut Snapshot, unread: Option<(BucketId, Position)>) -> Result<(), Error> {
        let mut changes = Changes::new();
        for log in &mut self.buckets {
            let bucket = log.bucket.id;
            log.take(u64::MAX, &mut self.backlog_bytes, &mut |record| {
                note_missed(&mut self.missed, bucket, &record.name);
                let place = Place::of(bucket, &record.name);
                match unread.is_some_and(|unread| (bucket, place.position) >= unread) {
                    true => Ok(()),
                    false => snapshot.add(&mut changes, place, record),
                }
            })?;
        }
        snapshot.write_changes(&changes)
    }

    /// The time at which the next step ends, and whether it then has all changes that were read.
    fn end_of_step(&self) -> (u64, bool) {
        let mut entries: Vec<(u64, usize)> = self.buckets.iter().flat_map(BucketLog::changes).collect();
        entries.sort_unstable();
        let mut end_ms = self.buckets.iter().map(|log| log.changed_ms).max().unwrap_or(0);
        let mut step_bytes = 0;
        for (at_ms, bytes) in entries {
            if step_bytes >= STEP_BYTES && at_ms > end_ms {
                return (end_ms, false);
            }
            step_bytes += bytes;
            end_ms = end_ms.max(at_ms);
        }
        (end_ms, true)
    }
}

impl BucketLog {
    fn after(bucket: ShardedBucket, marks: &[LogMark]) -> Self {
        let log = |mark: &LogMark| ShardLog { taken: *mark, fetched: *mark, backlog: VecDeque::new() };
        let changed_ms = marks.iter().map(|mark| mark.time_ms).max().unwrap_or(0);
        Self { bucket, shards: marks.iter().map(log).collect(), changed_ms }
    }

    /// Reads the entries of all acknowledged writes.
    fn fetch(&mut self, shards: &mut dyn Shards, backlog_bytes: &mut usize) -> Result<(), Error> {
        let marks: Vec<LogMark> = ask(shards, self.bucket, SnapshotStep::Marks)?;
        if marks.len() != self.shards.len() {
            return Err(unreadable());
        }
        for ((shard, log), mark) in (0..).zip(&mut self.shards).zip(marks) {
            // A new leader may not have applied the last entries without changes yet.
            let is_lagging = mark.index < log.fetched.index && mark.revision == log.fetched.revision;
            if mark.index <= log.fetched.index && mark != log.fetched && !is_lagging {
                return Err(Error::new(ErrorKind::Conflict, "the log of a shard has another history"));
            }
            while log.fetched.index < mark.index {
                if *backlog_bytes > BACKLOG_BYTES_MAX {
                    return Err(Error::new(ErrorKind::Conflict, "the writers have outrun the snapshot"));
                }
                for entry in ask::<Vec<SavedEntry>>(
                    shards,
                    self.bucket,
                    SnapshotStep::Log { shard, after: log.fetched },
                )? {
                    *backlog_bytes += bytes_of(&entry);
                    log.fetched = entry.mark;
                    log.backlog.push_back(entry);
                }
            }
        }
        Ok(())
    }

    /// The time and the size of each waiting entry with changes.
    fn changes(&self) -> impl Iterator<Item = (u64, usize)> {
        let entries = self.shards.iter().flat_map(|shard| &shard.backlog);
        entries.filter(|entry| !entry.records.is_empty()).map(|entry| (entry.mark.time_ms, bytes_of(entry)))
    }

    /// Gives the records of the waiting entries up to a time to `each`.
    fn take(
        &mut self,
        end_ms: u64,
        backlog_bytes: &mut usize,
        each: &mut dyn FnMut(SavedRecord) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for shard in &mut self.shards {
            while let Some(entry) =
                shard.backlog.pop_front_if(|entry| entry.mark.time_ms <= end_ms || entry.records.is_empty())
            {
                *backlog_bytes -= bytes_of(&entry);
                shard.taken = entry.mark;
                if !entry.records.is_empty() {
                    self.changed_ms = self.changed_ms.max(entry.mark.time_ms);
                }
                entry.records.into_iter().try_for_each(&mut *each)?;
            }
        }
        Ok(())
    }
}

/// After a flush, or with too many keys, the changes of a bucket count as unknown.
fn note_missed(missed: &mut Missed, bucket: BucketId, name: &Bytes) {
    let Some(keys) = missed.get_mut(&bucket) else { return };
    if is_flush_mark(name) || keys.len() >= MISSED_KEYS_MAX {
        missed.remove(&bucket);
    } else if record_name::is_key(name) {
        keys.insert(name.clone());
    }
}

/// The memory of an entry, about.
fn bytes_of(entry: &SavedEntry) -> usize {
    entry.records.iter().map(|record| size_of::<SavedRecord>() + record.bytes()).sum()
}

fn ask<A: DeserializeOwned>(
    shards: &mut dyn Shards,
    bucket: ShardedBucket,
    step: SnapshotStep,
) -> Result<A, Error> {
    postcard::from_bytes(&shards.ask(bucket, step)?).map_err(|_| unreadable())
}

fn unreadable() -> Error {
    Error::new(ErrorKind::Invalid, "cannot read the answer of the node; use its release of slipring")
}
