//! The entry that ends a shard, and what its two halves [inherit](crate::shard::lineage).
//!
//! Invariant: the leader runs no job after it has proposed the split. So that entry is the last one with changes, and all replicas of
//! a half begin with the same log.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::Position;
use slipring_raft::{Base, Body, Control, Entry, EntryId, Notes, Totals, Vote};
use slipring_tasks::warn_limited;
use slipring_wire::LogMark;

use super::leader::Leader;
use super::own_log::OwnLog;
use super::propose::Basis;
use super::time::{HeardTime, entry_time_ms};
use super::watched_keys::RecentDeletions;
use super::{Replica, ReplicaContext, overlap};
use crate::message::mark_of;
use crate::store::{Applied, Batch, Census, Gap, Recovery, Split, State, Store};

/// The log of a half begins this many indices after the split, so that none of its ids equals one that the parent adds later.
const INDEX_GAP: u64 = 1 << 20;

/// The state of a replica at its split.
pub(crate) struct Inheritance {
    pub(crate) generation: u64,
    pub(super) split: Split,
    missing: Option<RangeInclusive<Position>>,
    gap: Gap,
    settled_tails: u64,
    unmigrated: Option<RangeInclusive<Position>>,
    detached: BTreeSet<Bytes>,
    heard_time: Option<HeardTime>,
    deletions: Option<RecentDeletions>,
    /// Whether this replica has proposed the split, so that it leads both halves.
    is_author: bool,
}

impl Inheritance {
    /// The entry with the split.
    pub(crate) fn split_mark(&self) -> LogMark {
        mark_of((self.split.base.id, self.split.base.totals))
    }

    /// For its readers, the parent's log ends with this empty entry, after which the logs of both halves begin.
    pub(crate) fn last_entry(&self) -> Entry {
        let Base { id, totals, .. } = self.split.base;
        let body = Body::Changes { changes: Bytes::new(), notes: Notes::default() };
        Entry { id: EntryId { index: id.index + INDEX_GAP, ..id }, totals, body }
    }

    pub(crate) fn last_mark(&self) -> LogMark {
        let Entry { id, totals, .. } = self.last_entry();
        mark_of((id, totals))
    }

    /// The log of a half. Its only entry is committed, and carries the lag of the parent's clock.
    pub(crate) fn first_records(&self, store: Store) -> Batch {
        let (Base { id, totals, voters }, range) = (self.split.base.clone(), store.id.range());
        let base = EntryId { index: id.index + INDEX_GAP, ..id };
        let first = EntryId { index: base.index + 1, ..id };
        let totals = Totals { bytes: totals.bytes / 2, ..totals };
        let mut batch = store.batch();
        batch.state(&State {
            generation: self.generation,
            vote: Vote { term: id.term, candidate: None },
            voters,
            missing: overlap(self.missing.clone(), &range),
            whole_at: 0,
        });
        let census = Census { totals: None, unmigrated: overlap(self.unmigrated.clone(), &range) };
        batch.applied(&Applied { id: base, totals, kept_from: base.index }, &census);
        batch.entry(&Entry {
            id: first,
            totals,
            body: Body::Changes { changes: Bytes::new(), notes: self.split.notes.clone() },
        });
        batch.recovery(&Recovery { commit: first, settled_tails: self.settled_tails });
        batch.gap(self.gap);
        batch.detached(
            &self.detached.iter().filter(|name| range.contains(&Position::of(name))).cloned().collect(),
        );
        batch
    }
}

impl Leader {
    /// Proposes the split, unless this leader already has. After a failure, the next tick tries again.
    pub(super) fn propose_split(&mut self, ctx: &ReplicaContext<'_>, log: &mut OwnLog<'_>) {
        if self.has_proposed_split || !log.raft.accepts_changes() {
            return;
        }
        let id = ctx.shard.id;
        let totals = log.raft.log().totals();
        let upper_start = *Position::of_shard(2 * id.number + 1, 2 * id.of).start();
        let began = ctx.local.now();
        let context = self.time.context(ctx, began, totals, false);
        let mut proposal = self.in_flight.begin_writes(ctx, log, context);
        let divided = proposal
            .copy_flush_mark(*ctx.range().start(), upper_start)
            .and_then(|()| self.ledger.divide(&mut proposal, upper_start));
        if let Err(error) = divided {
            proposal.abandon();
            return warn_limited!(shard = %id, %error, "a shard cannot split");
        }
        let proposed = proposal.finish();
        self.has_proposed_split = true;
        let now_ms = context.now_ms;
        let totals = Totals { time_ms: entry_time_ms(ctx, now_ms, totals.time_ms, 0), ..totals };
        let notes = Notes { control: Some(Control::Split), ..Notes::default() };
        self.append(ctx, log, proposed, notes, Basis { began, now_ms, totals, has_upkeep: false });
    }
}

impl Replica {
    #[inline]
    pub(crate) fn has_split(&self) -> bool {
        self.inheritance.is_some()
    }

    /// The split, if this entry is one.
    #[inline]
    pub(super) fn split_in(&self, entry: &Entry) -> Option<Split> {
        let Body::Changes { notes, .. } = &entry.body else { return None };
        if notes.control != Some(Control::Split) || self.has_split() {
            return None;
        }
        let voters = self.raft.log().voters_at(entry.id.index).clone();
        Some(Split {
            base: Base { id: entry.id, totals: entry.totals, voters },
            notes: Notes { clock: notes.clock, ..Notes::default() },
        })
    }

    /// Hands the records over to the halves, after the replica has applied the split.
    #[cold]
    pub(super) fn finish_split(&mut self, ctx: &ReplicaContext<'_>, split: Split, is_author: bool) {
        tracing::info!(bucket = %ctx.bucket.name, shard = ctx.shard.id.number, of = ctx.shard.id.of, "a shard has split");
        ctx.shard.host.metrics.splits.inc();
        self.uncounted.take().inspect(|range| ctx.bucket.recount_within(range));

        if let Some(leader) = self.leader.as_mut().filter(|_| is_author) {
            leader.wake_all(ctx);
            // The leader's list of deletions may reach back to before the bucket got `shards=auto`.
            self.applied_deletions = Some(leader.deletions.clone());
        }
        self.hand_over_to_halves(split, is_author);
    }

    pub(super) fn hand_over_to_halves(&mut self, split: Split, is_author: bool) {
        self.inheritance = Some(Arc::new(Inheritance {
            generation: self.raft.me().generation,
            settled_tails: self.settled_tails_at(split.base.id.index),
            split,
            missing: self.missing.clone(),
            gap: self.gap,
            unmigrated: self.census.unmigrated.clone(),
            detached: self.detached.clone(),
            heard_time: self.heard_time,
            deletions: self.applied_deletions.take().map(|deletions| deletions.halved()),
            is_author,
        }));
    }

    /// Takes over what the parent had only in memory. Call it once, when the log is new.
    pub(super) fn take_over(&mut self, ctx: &ReplicaContext<'_>, inheritance: &Inheritance) {
        self.heard_time = inheritance.heard_time;
        self.applied_deletions.clone_from(&inheritance.deletions);
        if inheritance.is_author && self.raft.is_voter() {
            self.configure_voters(ctx);
            self.raft.inherit_lead(&mut self.effects);
        }
    }
}
