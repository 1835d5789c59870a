//! Carries out the effects of a replica's Raft machine: first its writes, and once they are stored, its messages.

use slipring_raft::{Effect, Entry, Message};

use super::{Replica, ReplicaContext, apply, long_run, time};
use crate::message::Body;
use crate::store::Census;

impl Replica {
    /// Turns the effects of the machine into writes and messages. Returns the last index that may be applied before those writes.
    ///
    /// An entry must be in the WAL before its changes reach the memtable, which a flush may store at any time.
    #[inline]
    pub(super) fn take_effects(&mut self, ctx: &ReplicaContext<'_>) -> u64 {
        if self.effects.is_empty() && !self.is_state_changed {
            return u64::MAX;
        }
        let saved_bytes = |effect: &Effect| if let Effect::Save(entry) = effect { entry.size() } else { 0 };
        let bytes = self.effects.iter().map(saved_bytes).sum();
        long_run::copy_entries(ctx, bytes, || self.encode_effects(ctx))
    }

    fn encode_effects(&mut self, ctx: &ReplicaContext<'_>) -> u64 {
        let mut stored_until = u64::MAX;
        let mut has_restarted = false;
        let batch = &mut self.unstored;
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Send { to, envelope, entries } => self.unsent.push((to, envelope, entries)),
                Effect::SaveVote => self.is_state_changed = true,
                Effect::Save(entry) => {
                    self.raft.extend_election_timeout(apply::ticks_for(&entry));
                    if matches!(entry.body, slipring_raft::Body::Changes { .. }) {
                        self.heard_time =
                            Some(time::HeardTime { time_ms: entry.totals.time_ms, at: ctx.local.now() });
                    }
                    stored_until = stored_until.min(entry.id.index - 1);
                    batch.entry(&entry);
                    self.tail.push_back(entry);
                }
                Effect::Remove(indices) => {
                    self.tail.retain(|entry| !indices.contains(&entry.id.index));
                    batch.remove(indices);
                    stored_until = 0;
                }
                Effect::ReportDivergence => {
                    ctx.shard.host.metrics.differences.inc();
                    tracing::error!(
                        bucket = %ctx.bucket.name,
                        shard = ctx.shard.id.number,
                        "the majority of a shard lacks writes that this replica has committed, so they are lost, and the replica \
                         fetches the shard again; find the node whose disk was restored from a snapshot, or drops synced writes"
                    );
                }
                Effect::Restart { last } => {
                    batch.remove(self.kept_from..=last);
                    self.tail.clear();
                    (self.kept_from, has_restarted) = (last + 1, true);
                }
            }
        }
        if has_restarted {
            tracing::info!(shard = %ctx.shard.id, "the log of a replica begins again, so it fetches all records");
            self.kept_from = self.raft.log().base().index;
            // A log restarts only once all applied changes are durable.
            assert!(
                !self.table.is_dirty(),
                "a later checkpoint would bring back the index of the former log"
            );
            let before = self.durable;
            if self.missing.is_none() && before.id.index >= self.whole_at {
                self.gap.after = before.totals.revision;
            }
            self.gap.until = before.totals.revision.max(self.raft.applied().1.revision);
            self.unstored.gap(self.gap);
            // Earlier pages may belong to another history, with higher indices. All of them are fetched again.
            self.whole_at = 0;
            self.last_images = 0;
            self.lose(ctx, ctx.range());
            self.durable = self.applied();
            self.set_census(ctx, Census::unknown(ctx.shard.id));
            self.unstored.applied(&self.durable, &self.census);
            stored_until = 0;
        }
        if std::mem::take(&mut self.is_state_changed) {
            let state = self.state();
            self.unstored.state(&state);
            // Applying an entry may write a newer state, which this one would replace.
            stored_until = 0;
        }
        stored_until
    }

    pub(super) fn send(&mut self, ctx: &ReplicaContext<'_>) {
        assert!(
            self.effects.is_empty() && !self.is_state_changed,
            "no message leaves before its effects are stored"
        );
        let mut unsent = std::mem::take(&mut self.unsent);
        for (to, mut envelope, indices) in unsent.drain(..) {
            let mut bytes = 0;
            if let (Message::Append { entries, .. }, Some(indices)) = (&mut envelope.message, indices) {
                *entries = indices.map_while(|index| self.entry(ctx, index)).collect();
                bytes = entries.iter().map(Entry::size).sum();
            }
            long_run::copy_entries(ctx, bytes, || ctx.send(to, &Body::Raft(envelope)));
        }
        self.unsent = unsent;
    }

    /// An entry of the log. If it is damaged, the log begins after it from now on.
    pub(crate) fn entry(&mut self, ctx: &ReplicaContext<'_>, index: u64) -> Option<Entry> {
        let first = self.tail.front().map_or(u64::MAX, |entry| entry.id.index);
        if let Some(at) = index.checked_sub(first) {
            return self.tail.get(at as usize).cloned();
        }
        let found = self.store.entry(ctx.disk(), index);
        if found.as_ref().map_or_else(slipring_replica::is_damage, Option::is_none)
            && index > self.raft.log().base().index
        {
            tracing::warn!(shard = %ctx.shard.id, index, "an applied entry is damaged, so the log begins after it");
            self.raft.skip_damage(index);
            // A restart could not replay the entry, so its changes must become durable.
            self.request_durability(ctx);
        }
        found.ok().flatten()
    }
}
