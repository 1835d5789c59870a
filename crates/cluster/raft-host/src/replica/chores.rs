//! What a leader adds to a proposal besides its jobs: the count after a split, migration, expiry, garbage collection and eviction.
//!
//! Each is a step on a plain proposal, before the first job runs.

use slipring_model::{Error, limits, planted};
use slipring_raft::Totals;
use slipring_replica::{Proposal, Proposed};
use slipring_tasks::warn_limited;

use super::ReplicaContext;
use super::eviction::Limiter;
use super::ledger::Ledger;
use super::migration::migrate;
use super::new_ttls::NewTtls;
use super::own_log::OwnLog;
use super::recount::Recount;
use super::upkeep::Upkeep;

/// How far the agreed time is ahead of the time at which values may be dropped, in milliseconds.
const DROP_MARGIN_MS: u64 = 2_000;

pub(super) struct Chores {
    pub(super) upkeep: Upkeep,
    /// Present while the bucket has a size limit.
    pub(super) limiter: Option<Limiter>,
    /// Present while the size of the shard is an estimate.
    pub(super) recount: Option<Recount>,
    pub(super) new_ttls: NewTtls,
}

impl Chores {
    /// Takes the steps that need a proposal without changes, and then the upkeep if it is due. Returns the totals on which the
    /// proposal builds, because a count may have corrected them.
    pub(super) fn run(
        &mut self,
        ctx: &ReplicaContext<'_>,
        log: &mut OwnLog<'_>,
        proposal: &mut Proposal<'_>,
        ledger: &mut Ledger,
        is_upkeep_due: bool,
    ) -> Totals {
        let totals = log.raft.log().totals();
        let is_drained = log.raft.applied().0 == log.raft.log().last();
        let counted =
            self.recount.as_mut().and_then(|recount| recount.step(ctx, proposal, ledger, is_drained));
        if counted.is_some() {
            self.recount = None;
        }
        if is_upkeep_due {
            // A migration waits for the next proposal after the end of a count.
            let is_migrating = counted.is_some() || migrate(ctx, log.unmigrated, proposal);
            self.remove_garbage(ctx, proposal, proposal.now_ms());
            if is_migrating {
                self.upkeep.tick();
            }
        }
        if totals.revision == 0 && !ctx.view.layout.is_hidden(ctx.bucket.id) {
            // Fencing tokens exceed those of a deleted bucket with the same name. An empty shard has had no upkeep before this.
            proposal.pass_revision(ctx.view.layout.conversions().revision_floor(ctx.bucket.id));
        }
        Totals { bytes: counted.unwrap_or(totals.bytes), ..totals }
    }

    /// Adds the removal of expired values and dead cells to a proposal.
    fn remove_garbage(&mut self, ctx: &ReplicaContext<'_>, proposal: &mut Proposal<'_>, now_ms: u64) {
        let time = &ctx.local.peering.time;
        // Planted bug: a read of a strong bucket says "expired" by the leader's own clock, and the log does not have it.
        let expired_ms = match time.drop_ms().filter(|_| !planted("ExpireWithoutEntry")) {
            // A clock that no other node confirms must not remove values that no client asks for.
            None => 0,
            // `drop_ms` is held back by a slow clock, which the shard's clock has already ruled out.
            Some(_) if time.judgement().is_disputed => now_ms,
            Some(drop_ms) => now_ms.min(drop_ms + DROP_MARGIN_MS),
        };
        let flush_position = self.upkeep.flush_position();
        self.upkeep.follow_fill(ctx.view.layout.is_being_filled(ctx.bucket.id), *ctx.range().start());
        let removed = self.upkeep.run(ctx.bucket, &ctx.range(), proposal, expired_ms);
        // A pass that removes no flushed key or expired field makes no entry, so no commit would trigger the next pass.
        if self.upkeep.flush_position() != flush_position || self.upkeep.has_due_fields(expired_ms) {
            ctx.shard.wake_replica();
        }
        if let Err(error) = removed.and(self.expire_new_ttls(ctx, proposal)) {
            warn_limited!(bucket = %ctx.bucket.name, %error, "expired values or dead cells could not be removed");
        }
    }

    fn expire_new_ttls(
        &mut self,
        ctx: &ReplicaContext<'_>,
        proposal: &mut Proposal<'_>,
    ) -> Result<(), Error> {
        if !doubts_own_clock(ctx) {
            self.new_ttls.clear();
        }
        let mut expired = 0;
        while expired < limits::PAGE_RECORDS_MAX
            && let Some(name) = self.new_ttls.take_due(proposal.now_ms())
        {
            proposal.expire(&name)?;
            expired += 1;
        }
        // The next proposal removes the rest.
        if self.new_ttls.expire_fields(proposal)? || expired == limits::PAGE_RECORDS_MAX {
            self.upkeep.tick();
        }
        Ok(())
    }

    /// Notes the changes of the next entry.
    pub(super) fn note(&mut self, ctx: &ReplicaContext<'_>, proposed: &Proposed, now_ms: u64) {
        let restore = ctx.view.layout.backups().restores.get(&ctx.bucket.id);
        let is_target = ctx.view.layout.conversions().of_target(ctx.bucket.id).is_some();
        // The deadlines in a backup or a conversion come from another clock.
        if doubts_own_clock(ctx) && !is_target && restore.is_none_or(|restore| restore.is_served) {
            self.new_ttls.note(proposed, now_ms);
        }
        self.upkeep.note(proposed);
    }
}

/// Whether this is a single node after a restart or a step of its clock.
fn doubts_own_clock(ctx: &ReplicaContext<'_>) -> bool {
    ctx.view.layout.nodes().len() == 1 && ctx.local.peering.time.drop_ms().is_none()
}
