//! Writes the keys of a snapshot to the target, and then the changes of each step in one transaction.
//!
//! The fill goes through the positions while the snapshot moves on. So a step sends only the keys that the fill has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use slipring_interchange::{Command, Misfit, Steps, command};
use slipring_model::{BucketId, Position, Together, record_name};
use slipring_service::{SavedRecord, is_queue};
use slipring_snapshot::{Feed, Missed, ShardedBucket, Snapshot, Step, View};

use super::cursor::{Cursor, DatabaseCursor};
use super::target::Target;
use crate::transfer::buckets::Buckets;
use crate::transfer::records::key_of;
use crate::transfer::report::{MISSING_MESSAGES, Report};

/// The fill and the comparison work for this long between two steps.
pub(super) const TURN: Duration = Duration::from_millis(200);
/// The fill ends a transaction at this size, so that the target answers others.
const FILL_BYTES: usize = 1024 * 1024;
/// A step of more bytes takes several transactions. The target limits the input of a client to 1 GiB.
const TRANSACTION_BYTES_MAX: usize = 64 * 1024 * 1024;
/// A key that expires within this time is written whole, because the target may have dropped it when the change arrives.
const EXPIRY_MARGIN_MS: u64 = 10_000;

pub(super) struct Sender<'s> {
    pub(super) feed: Feed<'s>,
    pub(super) target: Target,
    pub(super) databases: BTreeMap<BucketId, Database>,
    cursor: Cursor,
    /// The keys that the target cannot take.
    pub(super) report: Report,
    /// The names of the headers that were sent since their last comparison.
    pub(super) unchecked: BTreeMap<(BucketId, Bytes), Sent>,
    pub(super) changed_keys: u64,
}

/// A bucket, and its database in the target.
#[derive(Clone)]
pub(super) struct Database {
    pub(super) bucket: ShardedBucket,
    pub(super) number: u32,
    pub(super) together: Together,
}

/// How much of a key was sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sent {
    Changes,
    Whole,
}

impl<'s> Sender<'s> {
    pub(super) fn new(feed: Feed<'s>, target: Target, buckets: &Buckets, cursor: Cursor) -> Self {
        let database = |(&number, &DatabaseCursor { bucket, .. })| {
            let together = buckets.together.get(&number).cloned().unwrap_or_default();
            (bucket.id, Database { bucket, number, together })
        };
        let databases = cursor.databases.iter().map(database).collect();
        Self {
            feed,
            target,
            databases,
            cursor,
            report: Report::default(),
            unchecked: BTreeMap::new(),
            changed_keys: 0,
        }
    }

    /// Empties some databases, and takes the others from their cursors to the moment of a new snapshot.
    pub(super) fn begin(&mut self, view: View<'_>, emptied: &[u32], missed: &Missed) -> anyhow::Result<()> {
        for database in emptied {
            self.target.queue(*database, command([&"FLUSHDB", &"ASYNC"]));
        }
        for (&bucket, names) in missed {
            for name in names {
                // The fill may have left the beginning of a large key, which may be gone when it returns to that.
                let is_filled = self.cursor.has_filled(self.number_of(bucket), name);
                self.write_whole(
                    view,
                    bucket,
                    name,
                    view.record(bucket, name)?.filter(|_| is_filled).as_ref(),
                )?;
            }
        }
        self.commit_step()
    }

    /// Sends further keys for one turn. Returns the share that is done, or `None` if the target had all keys already.
    pub(super) fn fill(&mut self, view: View<'_>) -> anyhow::Result<Option<f64>> {
        let began = Instant::now();
        let mut share = None;
        while let Some((bucket, from)) = self.cursor.unfilled().filter(|_| began.elapsed() < TURN) {
            let page = view.page(bucket, from)?;
            for header in page.records.iter().filter(|record| record_name::is_key(&record.name)) {
                self.write_whole(view, bucket, &header.name, Some(header))?;
            }
            self.cursor.set_unfilled(self.number_of(bucket), page.next);
            share = Some(self.share_before(bucket, from));
            if self.target.queued_bytes >= FILL_BYTES {
                self.target.commit(&self.cursor)?;
            }
        }
        if share.is_some() {
            self.target.commit(&self.cursor)?;
        }
        Ok(share)
    }

    /// Takes the snapshot and the target to a later moment. Returns whether that is the latest one.
    pub(super) fn step(&mut self, snapshot: &mut Snapshot) -> anyhow::Result<bool> {
        let step = self.feed.step(snapshot)?;
        let mut emptied = BTreeSet::new();
        for Database { bucket, number, .. } in self.databases.clone().into_values() {
            let shards = snapshot.flushes(&step, bucket);
            if shards.len() == usize::from(bucket.shards) {
                self.target.queue(number, command([&"FLUSHDB", &"ASYNC"]));
                emptied.insert(bucket.id);
            } else {
                shards.iter().try_for_each(|shard| self.delete_flushed(snapshot, &step, bucket.id, shard))?;
            }
        }
        for (bucket, name) in snapshot.changed_keys(&step) {
            if self.cursor.has_filled(self.number_of(bucket), &name) {
                let old = snapshot.view().record(bucket, &name)?.filter(|_| !emptied.contains(&bucket));
                self.write_change(snapshot, &step, (bucket, name), old)?;
            }
        }
        if !step.is_empty() || self.target.queued_bytes > 0 {
            self.commit_step()?;
        }
        let is_latest = step.is_latest;
        snapshot.apply(step)?;
        Ok(is_latest)
    }

    /// Whether the cluster has changes after the last step, other than by expiry. No step may follow this call.
    pub(super) fn has_client_writes(&mut self, snapshot: &Snapshot) -> anyhow::Result<bool> {
        let step = self.feed.step(snapshot)?;
        let soon_ms = self.target.now_ms() + EXPIRY_MARGIN_MS;
        for (bucket, name) in snapshot.changed_keys(&step) {
            let [old, new] =
                [snapshot.view(), snapshot.view_after(&step)].map(|view| view.record(bucket, &name));
            let is_expiry = match (old?, new?) {
                (None, new) => new.is_none(),
                (Some(old), None) => old.expires_at().is_some_and(|at_ms| at_ms <= soon_ms),
                (Some(old), Some(new)) => {
                    View::has_expiring_fields(&old) && View::length(&new)? < View::length(&old)?
                }
            };
            if !is_expiry {
                return Ok(true);
            }
        }
        Ok(self.databases.values().any(|database| !snapshot.flushes(&step, database.bucket).is_empty()))
    }

    /// The reason why the target cannot take a key.
    pub(super) fn misfit(
        &self,
        view: View<'_>,
        bucket: BucketId,
        header: &SavedRecord,
    ) -> anyhow::Result<Option<Misfit>> {
        Ok(if view.belongs_to_service(bucket, header, 0)? {
            Some(if is_queue(&header.value()) { MISSING_MESSAGES } else { Misfit::NeedsBackup })
        } else if !self.target.has_field_expiry && View::has_expiring_fields(header) {
            Some(Misfit::ExpiringFields)
        } else {
            self.target
                .is_cursor(self.number_of(bucket), &record_name::key_of(&header.name))
                .then_some(Misfit::ReservedName)
        })
    }

    pub(super) fn number_of(&self, bucket: BucketId) -> u32 {
        self.databases.get(&bucket).expect("the snapshot has only these buckets").number
    }

    /// The place of the next page of a pass over all buckets.
    pub(super) fn place_after(
        &self,
        bucket: BucketId,
        next: Option<Position>,
    ) -> Option<(BucketId, Position)> {
        let next_bucket =
            || self.databases.keys().find(|later| **later > bucket).map(|later| (*later, Position(0)));
        next.map(|next| (bucket, next)).or_else(next_bucket)
    }

    pub(super) fn share_before(&self, bucket: BucketId, position: Position) -> f64 {
        let whole = self.databases.range(..bucket).count() as f64;
        (whole + position.0 as f64 / u64::MAX as f64) / self.databases.len() as f64
    }

    fn commit_step(&mut self) -> anyhow::Result<()> {
        self.cursor.set_marks(&self.feed.marks());
        self.target.commit(&self.cursor)
    }

    fn delete_flushed(
        &mut self,
        snapshot: &Snapshot,
        step: &Step,
        bucket: BucketId,
        shard: &RangeInclusive<Position>,
    ) -> anyhow::Result<()> {
        let mut next = Some(*shard.start());
        while let Some(from) = next.filter(|from| shard.contains(from)) {
            let page = snapshot.view().page(bucket, from)?;
            for SavedRecord { name, .. } in
                page.records.iter().filter(|record| record_name::is_key(&record.name))
            {
                if snapshot.view_after(step).record(bucket, name)?.is_none() {
                    self.write_whole(snapshot.view_after(step), bucket, name, None)?;
                }
            }
            next = page.next;
        }
        Ok(())
    }

    fn write_change(
        &mut self,
        snapshot: &Snapshot,
        step: &Step,
        (bucket, name): (BucketId, Bytes),
        old: Option<SavedRecord>,
    ) -> anyhow::Result<()> {
        let view = snapshot.view_after(step);
        let new = view.record(bucket, &name)?;
        let fitting = |view, header: Option<SavedRecord>| match header {
            Some(header) => anyhow::Ok(self.misfit(view, bucket, &header)?.map_or(Ok(Some(header)), Err)),
            None => Ok(Ok(None)),
        };
        let (old, new) = match (fitting(snapshot.view(), old)?, fitting(view, new)?) {
            (Ok(old), Err(misfit)) => {
                self.report.reject(misfit, &record_name::key_of(&name));
                (old, None)
            }
            (old, new) => (old.unwrap_or(None), new.unwrap_or(None)),
        };
        let is_lasting = |old: &SavedRecord| {
            old.expires_at().is_none_or(|at| at > self.target.now_ms() + EXPIRY_MARGIN_MS)
        };
        let commands = match (&old, &new) {
            (None, None) => return Ok(()),
            (Some(old), Some(new)) if is_lasting(old) => {
                let marker = Bytes::from(self.cursor.run.clone());
                snapshot.commands(step, bucket, [old, new], &marker)?
            }
            _ => None,
        };
        let sent = if let Some((commands, new)) = commands.zip(new.as_ref()) {
            let expiry = match View::expires_at(new) {
                Some(at_ms) => command([&"PEXPIREAT", &key_of(new), &at_ms.min(i64::MAX as u64).to_string()]),
                None => command([&"PERSIST", &key_of(new)]),
            };
            self.queue(bucket, commands.into_iter().chain([expiry]))?;
            Sent::Changes
        } else {
            self.write_whole(view, bucket, &name, new.as_ref())?;
            Sent::Whole
        };
        self.changed_keys += 1;
        let unchecked = self.unchecked.entry((bucket, name)).or_insert(sent);
        *unchecked = sent.max(*unchecked);
        Ok(())
    }

    /// Replaces a key, or deletes it if it has no header that fits.
    fn write_whole(
        &mut self,
        view: View<'_>,
        bucket: BucketId,
        name: &Bytes,
        header: Option<&SavedRecord>,
    ) -> anyhow::Result<()> {
        let mut is_written = false;
        if let Some(header) = header
            && self.misfit(view, bucket, header)?.is_none()
        {
            let mut steps = Steps::default();
            // The target drops what has expired by its own clock.
            for piece in view.pieces(bucket, header, 0, 0) {
                // Redis and Valkey encode fields that expire in different ways.
                let steps = if View::has_expiring_fields(header) {
                    steps.of_elements(&piece?)
                } else {
                    steps.of(&piece?)
                };
                // The only commands without a key begin and end a transaction, and this is within one.
                self.queue(
                    bucket,
                    steps.into_iter().flat_map(|step| step.commands).filter(|words| words.len() > 1),
                )?;
                is_written = true;
            }
        }
        let key = record_name::key_of(name);
        if is_written || self.target.is_cursor(self.number_of(bucket), &key) {
            return Ok(());
        }
        self.queue(bucket, [command([&"UNLINK", &key])].into_iter())
    }

    fn queue(&mut self, bucket: BucketId, commands: impl Iterator<Item = Command>) -> anyhow::Result<()> {
        let database = self.number_of(bucket);
        commands.for_each(|words| self.target.queue(database, words));
        // The cursor stays before these changes, so a resumed export writes their keys again.
        if self.target.queued_bytes >= TRANSACTION_BYTES_MAX {
            self.target.commit(&self.cursor)?;
        }
        Ok(self.feed.keep_up()?)
    }
}
