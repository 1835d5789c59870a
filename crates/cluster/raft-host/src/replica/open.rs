//! Opens a replica from its records on disk.

use std::collections::VecDeque;
use std::sync::Arc;

use slipring_model::{Error, ErrorKind};
use slipring_raft::{Base, Log, Member, Raft};
use slipring_replica::stored;
use slipring_storage::CopyRecord;

use super::{Inheritance, Replica, ReplicaContext};
use crate::store::{Applied, Census, Gap};

impl Replica {
    /// # Errors
    /// `Corrupt`: its vote is lost, or an entry after the last flush. Otherwise, a later attempt may work.
    pub(crate) fn open(
        ctx: &ReplicaContext<'_>,
        generation: u64,
        inheritance: Option<&Inheritance>,
    ) -> Result<Self, Error> {
        let (store, disk) = (ctx.shard.store, ctx.disk());
        let (state, applied) = store.state(disk)?;
        if state.generation != generation {
            return Err(Error::new(ErrorKind::Corrupt, "the log belongs to another life of the replica"));
        }
        let mut log = Log::new(Base { id: applied.id, totals: applied.totals, voters: state.voters });
        // Applied entries only serve watchers and slow followers, so damage merely shortens the log.
        let older = (applied.kept_from..=applied.id.index).rev();
        let mut last_images = 0;
        let older = older.map_while(|index| store.entry(disk, index).ok().flatten().filter(|_| index > 0));
        let mut older = older.inspect(|entry| {
            if super::apply::has_before_images(entry) {
                last_images = last_images.max(entry.id.index);
            }
        });
        let mut size = older.next().map_or(0, |entry| entry.size());
        for entry in older {
            log.extend_back(&entry, std::mem::replace(&mut size, entry.size()));
        }
        while let Some(entry) = store.entry(disk, log.last().index + 1)? {
            if entry.id.index != log.last().index + 1 {
                return Err(Error::new(ErrorKind::Corrupt, "an entry of the log is in the wrong place"));
            }
            log.push(&entry);
        }
        let seed = u64::from_le_bytes(ctx.local.peering.own.entropy.bytes());
        let is_whole = state.missing.is_none() && applied.id.index >= state.whole_at;
        // A log that has begun again has no entry at its base.
        let is_damaged = log.base().index > applied.kept_from + 1;
        let mut raft =
            Raft::new(Member { node: ctx.local.me, generation }, (state.vote, log, applied.id.index), seed);
        if is_damaged {
            raft.skip_damage(0);
        }
        raft.set_uptime(ctx.local.peering.time.uptime());
        // The layout does not tell whether the bucket used leases a moment ago. But a new group has had no lease.
        if inheritance.is_none() {
            raft.assume_promise();
        }
        let recovery = store.recovery(disk)?;
        doubt_log(ctx, &mut raft, recovery.settled_tails)?;
        let mut replica = Self {
            raft,
            store,
            table: Arc::clone(ctx.bucket.table(*ctx.range().start())),
            table_share: super::memory::table_share(ctx),
            dirty_since: None,
            effects: Vec::new(),
            events: Vec::new(),
            unstored: store.batch(),
            sync: crate::sync::PendingSync::default(),
            unsent: Vec::new(),
            unapplied_bytes: 0,
            needs_own_task: false,
            tail: VecDeque::new(),
            memory: super::memory::LogMemory::new(ctx),
            missing: state.missing,
            whole_at: state.whole_at,
            kept_from: applied.kept_from,
            detached: super::detached::load(store, disk, ctx.bucket),
            gap: if is_whole { Gap::default() } else { store.gap(disk)? },
            census: Census::default(),
            last_images,
            is_state_changed: false,
            recovery,
            last_doubt: None,
            durable: Applied::default(),
            wants_durability: false,
            differing: None,
            uncounted: (!is_whole).then(|| ctx.range()),
            sum: None,
            paused_ticks: 0,
            page_ticks: super::pages::PAUSE_TICKS,
            keepalive_leader: None,
            long_run: None,
            epoch: 0,
            target: Vec::new(),
            uses_leases: false,
            page_cache_bytes: 0,
            leader: None,
            heard_time: None,
            inheritance: None,
            applied_deletions: None,
            failure: None,
        };
        match store.split(disk)? {
            Some(split) => {
                replica.census = store.census(disk);
                replica.hand_over_to_halves(split, false);
            }
            None => {
                ctx.bucket.open_shard(store.id.number, store.id.of)?;
                replica.set_census(ctx, store.census(disk));
            }
        }
        replica.replay(ctx)?;
        if let Some(inheritance) = inheritance {
            replica.take_over(ctx, inheritance);
        }
        Ok(replica)
    }
}

/// Puts a replica in doubt if its log may have lost entries. `settled_tails` counts the torn WAL tails that it has already ruled out.
fn doubt_log(ctx: &ReplicaContext<'_>, raft: &mut Raft, mut settled_tails: u64) -> Result<(), Error> {
    let disk = ctx.disk();
    let copy = CopyRecord::read(&ctx.local.stores.meta).map_err(stored)?;
    match copy.filter(|copy| settled_tails < copy.torn_tails && copy.may_have_had(ctx.bucket.id)) {
        // Making the copy has counted as one torn tail.
        Some(copy) if copy.is_trusted => settled_tails += 1,
        Some(_) => {
            raft.doubt_copy();
            return Ok(());
        }
        None => {}
    }
    // The engine knows the affected buckets only for its last torn tail. A doubt from an earlier torn tail remains.
    let is_spared = disk.torn_tails().checked_sub(1) == Some(settled_tails)
        && disk.last_torn_tail_spares(ctx.shard.store.places().0);
    if settled_tails != disk.torn_tails() && !is_spared {
        raft.doubt_tail();
    }
    Ok(())
}
