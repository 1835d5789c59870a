//! Runs the requests that concern a whole shard on its leader.

use slipring_model::Error;
use slipring_replica::Proposal;
use slipring_requests::Progress;

use super::field_expiry::{self, ExpiredFields};
use super::job_runner::JobRunner;
use super::{ReplicaContext, conversion};
use crate::message::{AdminOutcome, AdminTask, is_flushing};

pub(super) fn is_restoring(ctx: &ReplicaContext<'_>) -> bool {
    ctx.view.layout.backups().restores.get(&ctx.bucket.id).is_some_and(|restore| !restore.is_served)
}

/// Rejects requests during a restore, because a collection is broken until all its pages are there.
#[inline]
pub(super) fn check_not_restoring(ctx: &ReplicaContext<'_>) -> Result<(), Error> {
    if is_restoring(ctx) {
        return Err(Error::unavailable(
            "a restore is filling the bucket; nothing was done: see `slipring backup status`",
        ));
    }
    Ok(())
}

impl JobRunner<'_> {
    pub(super) fn run_admin_task(
        &self,
        ctx: &ReplicaContext<'_>,
        task: &AdminTask,
        outcome: &mut AdminOutcome,
        proposal: &mut Proposal<'_>,
    ) -> Result<Progress, Error> {
        let is_restoring = is_restoring(ctx);
        // The outcome contains the revision, and a barrier must follow all writes that have begun.
        proposal.see_all();
        let start = *ctx.range().start();
        let (deleted, next) = match *task {
            AdminTask::Revision | AdminTask::PassTime(_) => (0, None),
            AdminTask::RevisionOf(_) if is_restoring => (0, None),
            AdminTask::RevisionOf(ref name) => match field_expiry::expire(proposal, name)? {
                ExpiredFields::Left => return Ok(Progress::Later),
                ExpiredFields::None | ExpiredFields::Removed => (0, None),
            },
            // Undoing a rewind only raises the revision.
            AdminTask::Load { ref records, .. }
                if !(is_restoring || records.is_empty() && ctx.view.layout.is_hidden(ctx.bucket.id)) =>
            {
                return Err(Error::unavailable("the leader knows of no restore of the bucket"));
            }
            AdminTask::Load { revision, .. } if !proposal.pass_revision(revision) => {
                return Ok(Progress::Later);
            }
            AdminTask::Load { ref records, .. } => proposal.restore(records).map(|()| (0, None))?,
            AdminTask::Barrier if !conversion::skip_revisions(ctx, proposal) => return Ok(Progress::Later),
            // A conversion copies the deletions of a flush, and not its mark.
            AdminTask::Barrier
                if ctx.view.layout.conversions().of_source(ctx.bucket.id).is_some()
                    && proposal.is_flushing(&ctx.range())? =>
            {
                return Err(is_flushing());
            }
            AdminTask::Barrier => (0, None),
            AdminTask::Flush => match proposal.flush(ctx.range())? {
                Some(deleted) => (deleted, None),
                None => {
                    let totals = ctx.bucket.shard_totals(start, proposal.now_ms());
                    (totals.unwrap_or_else(|| ctx.bucket.counted_totals(&ctx.range())).keys, None)
                }
            },
            AdminTask::FlushProgress if proposal.is_flushing(&ctx.range())? => {
                (0, self.flush_position.or(Some(start)))
            }
            AdminTask::FlushProgress => (0, None),
            AdminTask::Overwrite { attempt, ref keys } => {
                (conversion::overwrite(ctx, proposal, attempt, keys)?, None)
            }
            AdminTask::Clear { from, to } => proposal.clear(from.max(start)..=to.min(*ctx.range().end()))?,
        };
        *outcome = AdminOutcome { revision: proposal.revision(), deleted, next };
        Ok(Progress::Done)
    }
}
