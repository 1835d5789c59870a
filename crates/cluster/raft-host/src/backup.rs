//! The part of a shard in backups, restores and conversions.
//!
//! A backup notes a mark in the log, and then reads pages and the entries after the mark alternately. A splice names the version that
//! it changes, so the pages and the entries up to any index after the last page are the shard at that index.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slipring_model::{Error, ErrorKind, NodeId, Position};
use slipring_raft::{Body as EntryBody, Entry};
use slipring_replica::{Class, PIECE_RECORDS, ShardState, changes};
use slipring_service::keyspace::{KeyCopy, splice};
use slipring_service::{Cell, SavedRecord};
use slipring_tasks::Boxed;
use slipring_wire::{LogMark, SavedEntry, SavedPage};
use tokio::time::Instant;

use crate::admin;
use crate::holds::LogHold;
use crate::message::{AdminTask, Body, Page, is_flushing, mark_of};
use crate::replica::Inheritance;
use crate::shard::Shard;

/// An answer ends once it contains this many bytes, or after `ANSWER_TIME`.
const ANSWER_BYTES: usize = 512 * 1024;
const ANSWER_TIME: Duration = Duration::from_millis(500);
/// The bytes of the log that the leader reads in one piece.
const PIECE_BYTES: u64 = 256 * 1024;
/// A conversion waits while the clock of its source lags by more than this. The target would end leases early by that lag.
const LAG_MS_MAX: u64 = 20;
/// The timeout for the leader's answer to one request.
const PATIENCE: Duration = Duration::from_secs(10);

/// One shard, for a backup or a restore.
pub struct ShardBackup(pub(crate) Arc<Shard>);

impl ShardBackup {
    /// Whether the shard has split, so that its log has an end.
    #[must_use]
    pub fn has_successors(&self) -> bool {
        self.0.lineage.successors().is_some()
    }

    /// The last entry, which is not before any acknowledged write. After a split, that is the mark after which the halves begin.
    ///
    /// # Errors
    /// `Unavailable`: the shard has no leader. `Conflict`: it has split, and its log is gone.
    pub fn mark(&self) -> Boxed<'_, Result<LogMark, Error>> {
        Boxed::new(async move {
            if self.has_successors() {
                return self.0.last_mark().await?.ok_or_else(gone);
            }
            let revision = admin::revision(&self.0).await?;
            let (mark, _) = self.ask_log(None).await?;
            // A former leader may have answered.
            Some(mark).filter(|mark| mark.revision >= revision).ok_or_else(no_leader)
        })
    }

    /// The next records, from a state at or after the entry at `index`. Also returns the latest index that they may reflect.
    ///
    /// # Errors
    /// `Unavailable`: the shard has no leader.
    pub fn page(&self, from: Position, index: u64) -> Boxed<'_, Result<(SavedPage, u64), Error>> {
        Boxed::new(async move {
            let (shard, host) = (&self.0, &self.0.host);
            match shard.leader().ok_or_else(no_leader)?.node {
                node if node == host.local.me => save(Arc::clone(shard), from, index).await,
                node => host.ask((node, shard.id), &Body::Save { from, applied: index }, PATIENCE).await,
            }
        })
    }

    /// The next entries after a mark. There is at least one.
    ///
    /// # Errors
    /// `Conflict`: the log does not have that mark. `Unavailable`: the shard has no leader.
    pub fn log(&self, after: LogMark) -> Boxed<'_, Result<Vec<SavedEntry>, Error>> {
        Boxed::new(async move {
            let entries = match self.ask_log(Some(after)).await {
                Err(error) if error.kind == ErrorKind::Conflict => {
                    self.ask_followers(after).await.ok_or(error)?
                }
                // Nobody leads a shard that has split.
                Err(error) if self.has_successors() => self.ask_followers(after).await.ok_or(error)?,
                asked => asked?.1,
            };
            let convert = |entry: Entry| {
                let bytes: &[u8] =
                    if let EntryBody::Changes { changes, .. } = &entry.body { changes } else { &[] };
                let mut names = changes::SpliceNames::default();
                let mut records = Vec::new();
                for change in changes::each(bytes).filter(|change| !change.is_blank()) {
                    let mut record = saved(change.name, change.record)?;
                    if let Some(write) = record.writes.first_mut().filter(|_| change.is_splice()) {
                        write.kind |= splice::SAVED_FLAG;
                        record.name = names.complete(&change).to_vec().into();
                    }
                    records.push(record);
                }
                Ok(SavedEntry { mark: mark_of((entry.id, entry.totals)), records })
            };
            entries.into_iter().map(convert).collect()
        })
    }

    /// Returns once the log contains an entry later than this Unix millisecond, so that no further entry can have a time up to it.
    ///
    /// # Errors
    /// Those of a write.
    pub fn pass_time(&self, time_ms: u64) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move { admin::run(&self.0, AdminTask::PassTime(time_ms)).await.map(drop) })
    }

    /// Writes records, and raises the revision to at least this one. Each cell follows its header.
    ///
    /// # Errors
    /// Those of a write. The caller may send the records again.
    pub fn load(&self, records: Vec<SavedRecord>, revision: u64) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move { admin::run(&self.0, AdminTask::Load { records, revision }).await.map(drop) })
    }

    /// Writes keys in an attempt of a conversion. Returns the number of parts whose key was gone.
    ///
    /// # Errors
    /// Those of a write. Some keys may be written, also later within this attempt.
    pub fn overwrite(&self, attempt: u64, keys: Vec<KeyCopy>) -> Boxed<'_, Result<u64, Error>> {
        Boxed::new(
            async move { Ok(admin::run(&self.0, AdminTask::Overwrite { attempt, keys }).await?.deleted) },
        )
    }

    /// Reads this node's replica for a conversion, in a state that is not before the entry at `index`.
    ///
    /// # Errors
    /// Any error of `read`. `Unavailable`: the replica or its clock is behind, or flushed keys are still being removed.
    pub fn read<R>(
        &self,
        index: u64,
        read: impl FnOnce(&ShardState) -> Result<R, Error>,
    ) -> Result<R, Error> {
        self.0.with(|replica, ctx| {
            if !replica.is_readable() || replica.raft.applied().0.index < index {
                return Err(no_leader());
            }
            let is_source = ctx.view.layout.conversions().of_source(ctx.bucket.id).is_some();
            if is_source && self.0.lag_ms.load(Ordering::Relaxed) > LAG_MS_MAX {
                return Err(Error::unavailable(
                    "the clock of a shard is still catching up with the agreed time",
                ));
            }
            if ctx.bucket.flushed_until(*self.0.id.range().start()) > 0 {
                return Err(is_flushing());
            }
            read(ctx.bucket)
        })
    }

    /// Tells the replicas which entries a reader still needs. Followers keep them too, because one of them may lead next.
    pub fn hold(&self, hold: LogHold) {
        let shard = &self.0;
        for node in shard.holder_nodes() {
            if node == shard.host.local.me {
                note_hold(shard, hold);
            } else {
                shard.host.send(node, shard.id, &Body::Hold(hold));
            }
        }
    }

    async fn ask_log(&self, after: Option<LogMark>) -> Result<(LogMark, Vec<Entry>), Error> {
        self.ask_replica(self.0.leader().ok_or_else(no_leader)?.node, after).await
    }

    /// The log of a leader that has just joined the shard begins late. Applied entries are committed, so any replica may give them.
    async fn ask_followers(&self, after: LogMark) -> Option<Vec<Entry>> {
        let peering = &self.0.host.local.peering;
        for node in self.0.holder_nodes().into_iter().filter(|node| peering.is_reachable(*node)) {
            if let Ok((_, entries)) = self.ask_replica(node, Some(after)).await {
                return Some(entries);
            }
        }
        None
    }

    async fn ask_replica(
        &self,
        node: NodeId,
        after: Option<LogMark>,
    ) -> Result<(LogMark, Vec<Entry>), Error> {
        let (shard, host) = (&self.0, &self.0.host);
        if node == host.local.me {
            return serve(shard, after);
        }
        host.ask((node, shard.id), &Body::Entries { after }, PATIENCE).await
    }
}

pub(crate) fn note_hold(shard: &Shard, hold: LogHold) {
    shard.holds.lock().note(hold, shard.host.local.now());
    // Writes may have waited for this report.
    shard.wake_replica();
}

/// The next records of this node's replica, as in [`ShardBackup::page`].
pub(crate) async fn save(shard: Arc<Shard>, from: Position, index: u64) -> Result<(SavedPage, u64), Error> {
    let (local, range) = (&shard.host.local, shard.id.range());
    local.peering.check_may_serve()?;
    let (began, mut bytes, mut latest) = (Instant::now(), 0, index);
    let mut page = SavedPage { records: Vec::new(), next: Some(from.max(*range.start())) };
    while let Some(from) = page.next.filter(|_| bytes < ANSWER_BYTES && began.elapsed() < ANSWER_TIME) {
        // Requests wait for the replica's lock, so a piece is short. Its conversion needs no lock, but counts for the budget.
        let piece = || {
            let Page { applied, records, next } =
                shard.with(|replica, ctx| replica.page(ctx, from..=*range.end(), index, PIECE_RECORDS))?;
            for (name, record) in records {
                let record = saved(&name, Some(&record))?;
                bytes += record.bytes();
                page.records.extend((!record.writes.is_empty()).then_some(record));
            }
            (page.next, latest) = (next, latest.max(applied));
            Ok::<(), Error>(())
        };
        local.stores.budget.run(Class::Asked, piece).await?;
    }
    Ok((page, latest))
}

/// The last applied entry, and the first ones after a mark.
pub(crate) fn serve(shard: &Shard, after: Option<LogMark>) -> Result<(LogMark, Vec<Entry>), Error> {
    // This runs outside the background budget, whose pauses would let the log of a busy shard outrun the backup.
    shard.with(|replica, ctx| {
        let log = replica.raft.log();
        let inheritance = replica.inheritance.as_deref();
        let last = inheritance.map_or(mark_of(replica.raft.applied()), Inheritance::split_mark);
        let Some(after) = after else { return Ok((last, Vec::new())) };
        if let Some(inheritance) = inheritance.filter(|_| after == last) {
            return Ok((last, vec![inheritance.last_entry()]));
        }
        let first = after.index.saturating_add(1);
        let indices = match log.at(after.index).map(mark_of) {
            Some(mark) if mark == after && after.index < last.index => {
                first..=log.run_end(first, PIECE_BYTES).min(last.index)
            }
            Some(mark) if mark == after => return Err(no_leader()),
            _ => return Err(gone()),
        };
        let entries = indices.map(|index| replica.entry(ctx, index)).collect::<Option<_>>();
        Ok((last, entries.ok_or_else(gone)?))
    })
}

fn saved(name: &[u8], record: Option<&[u8]>) -> Result<SavedRecord, Error> {
    let cell = record.map(Cell::decode).transpose();
    let cell = cell.map_err(|_| Error::new(ErrorKind::Corrupt, "a record of the shard is damaged"))?;
    Ok(SavedRecord::of(name, &cell.unwrap_or_default()))
}

pub(crate) fn gone() -> Error {
    Error::new(ErrorKind::Conflict, "the log of the shard no longer has the entries that the backup needs")
}

fn no_leader() -> Error {
    Error::unavailable("the shard has no leader that this node reaches; see `slipring status`")
}
