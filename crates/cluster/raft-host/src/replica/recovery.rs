//! Restores the changes that a crash has taken from the table and the memtable, and stores what the next start needs for that.
//!
//! Invariant: at the end of each step, the WAL shows that every applied entry is committed. So after the death of the process, a
//! replica opens with all that it had applied, without a leader.

use slipring_model::{Error, ErrorKind};
use slipring_raft::Body;
use slipring_replica::{Committed, Fetching, ShardState, is_damage, stored};
use slipring_storage::Engine;

use super::{Replica, ReplicaContext};
use crate::store::{Applied, Gap, Recovery, Store};

/// A doubt that has ended since the replica opened.
#[derive(Clone, Copy)]
pub(super) struct EndedDoubt {
    /// The number of torn tails that were settled before the doubt began.
    settled_tails: u64,
    /// The entries up to this index may be ones that the replica had lost.
    last_index: u64,
}

impl Replica {
    /// Applies the committed entries after the last flush, and loads the uncommitted entries. Only the latter stay in memory.
    pub(super) fn replay(&mut self, ctx: &ReplicaContext<'_>) -> Result<(), Error> {
        let commit = self.stored_commit(ctx)?;
        self.raft.restore_commit(commit);
        for index in self.raft.applied().0.index + 1..=self.raft.log().last().index {
            let entry = self.store.entry(ctx.disk(), index)?.ok_or_else(missing_entry)?;
            if index <= commit {
                self.apply_entry(ctx, &entry)?;
            } else {
                self.tail.push_back(entry);
            }
        }
        Ok(())
    }

    fn stored_commit(&self, ctx: &ReplicaContext<'_>) -> Result<u64, Error> {
        let log = self.raft.log();
        let commit = self.recovery.commit;
        if commit.index > log.last().index {
            return Err(missing_entry());
        }
        if self.raft.is_only_voter() && self.raft.applied().0 != log.last() {
            // Once the only voter has synced its entries, no other replica can replace them.
            ctx.disk().sync().map_err(stored)?;
            return Ok(log.last().index);
        }
        // After a downgrade, 0.1.2 may have begun the log again.
        let is_of_this_log = log.at(commit.index).is_some_and(|(id, _)| id == commit);
        Ok(if is_of_this_log { commit.index } else { 0 })
    }

    /// Adds the [`Recovery`] record to the writes of the step, if it is due.
    pub(super) fn update_recovery(&mut self, ctx: &ReplicaContext<'_>) {
        let Recovery { mut commit, mut settled_tails } = self.recovery;
        // Under load, the next entry brings a batch within the same step.
        let is_due = !self.unstored.is_empty() || commit.index < self.raft.applied().0.index;
        if is_due && !self.raft.is_only_voter() {
            commit = self.raft.log().at(self.raft.commit()).expect("the log has its commit index").0;
        }
        if !self.raft.is_in_doubt() && settled_tails != ctx.disk().torn_tails() {
            self.last_doubt = Some(EndedDoubt { settled_tails, last_index: self.raft.log().last().index });
            settled_tails = ctx.disk().torn_tails();
        }
        let recovery = Recovery { commit, settled_tails };
        if recovery != self.recovery {
            self.recovery = recovery;
            self.unstored.recovery(&recovery);
        }
    }

    /// The torn tails that the halves of a split may count as settled. A replica that has lost the split has lost their logs too.
    pub(super) fn settled_tails_at(&self, index: u64) -> u64 {
        let doubt = self.last_doubt.filter(|doubt| index <= doubt.last_index);
        doubt.map_or(self.recovery.settled_tails, |doubt| doubt.settled_tails)
    }

    /// Whether the records need no entry of the log after a crash.
    pub(super) fn is_durable(&self) -> bool {
        self.durable == self.applied()
    }

    /// A flush of the engine may take seconds, so it runs in the task that fetches pages.
    pub(super) fn request_durability(&mut self, ctx: &ReplicaContext<'_>) {
        self.wants_durability = true;
        ctx.shard.wake_filler.notify_one();
    }

    /// The state that a flush of the engine would make durable, if the replica waits for one.
    pub(crate) fn state_to_make_durable(&self) -> Result<Option<Applied>, Error> {
        self.wants_durability.then(|| self.checkpoint_table().map(|()| self.applied())).transpose()
    }

    pub(crate) fn note_durable(&mut self, durable: Applied) {
        self.durable = durable;
        self.wants_durability = false;
    }
}

/// Applies the readable entries of a log that is lost, because the records may be the last copy of their shard.
///
/// The records then count as missing, so only an unsafe recovery serves them. That commits all entries too. Returns their gap.
///
/// # Errors
/// Any error but damage. The log must then stay for another attempt.
pub(crate) fn salvage_entries(store: Store, disk: &dyn Engine, bucket: &ShardState) -> Result<Gap, Error> {
    let stored = store.state(disk).ok();
    let mut revision = stored.as_ref().map_or(0, |(_, applied)| applied.totals.revision);
    match apply_unflushed(store, disk, bucket, &mut revision) {
        Err(error) if !is_damage(&error) => Err(error),
        _ if stored.is_some_and(|(state, _)| state.missing.is_some()) => {
            Ok(store.gap(disk).unwrap_or_default())
        }
        _ => Ok(Gap { after: revision, until: 0 }),
    }
}

fn apply_unflushed(
    store: Store,
    disk: &dyn Engine,
    bucket: &ShardState,
    revision: &mut u64,
) -> Result<(), Error> {
    let Some(mut index) = store.first_unapplied(disk)? else { return Ok(()) };
    let fetching = Fetching { missing: Some(store.id.range()), is_ahead: true };
    let table = bucket.table(*store.id.range().start());
    while let Some(entry) = store.entry(disk, index)? {
        if let Body::Changes { changes, .. } = entry.body {
            bucket.apply(table, Committed { changes: &changes, fetching: &fetching, notes: &[] })?;
            // No replica is open, so the bucket may seek these records in the tables of other shards.
            table.checkpoint().map_err(stored)?;
        }
        *revision = entry.totals.revision;
        index += 1;
    }
    Ok(())
}

fn missing_entry() -> Error {
    Error::new(ErrorKind::Corrupt, "a committed entry of the log is missing")
}

#[cfg(test)]
mod tests;
