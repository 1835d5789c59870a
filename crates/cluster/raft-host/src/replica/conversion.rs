//! The leader of a shard in the target of a conversion.

use slipring_model::Error;
use slipring_replica::{Proposal, Purpose};
use slipring_service::keyspace::KeyCopy;

use super::ReplicaContext;

/// Lets the revisions of a target exceed those of its source, and ends the watches from any earlier revision, as a restore does.
/// Returns `false` if that needs a proposal without changes.
pub(super) fn skip_revisions(ctx: &ReplicaContext<'_>, proposal: &mut Proposal<'_>) -> bool {
    let conversions = ctx.view.layout.conversions();
    conversions.of_target(ctx.bucket.id).is_none()
        || proposal.pass_revision(conversions.revision_floor(ctx.bucket.id).max(proposal.revision() + 1))
}

/// Writes keys in order. Returns the number of parts whose key was gone.
pub(super) fn overwrite(
    ctx: &ReplicaContext<'_>,
    proposal: &mut Proposal<'_>,
    attempt: u64,
    keys: &[KeyCopy],
) -> Result<u64, Error> {
    if ctx.view.layout.conversions().of_target(ctx.bucket.id).is_none_or(|running| running.attempt != attempt)
    {
        return Err(Error::unavailable("this attempt of the conversion has ended"));
    }
    let mut skipped = 0;
    for key in keys {
        proposal.set_purpose(Purpose::Write);
        let mut is_written = false;
        if key.has_members && key.header.is_live(proposal.now_ms()) {
            let mut outcome = proposal.run_on_demand(ctx.range(), false, &|| Ok(()), |keyspace| {
                is_written = slipring_types::write_members(keyspace, key)?;
                Ok(())
            })?;
            proposal.take(&mut outcome)?;
        } else if key.has_members {
            is_written = proposal.overwrite(&KeyCopy::of_header(key.header.clone()))?;
        } else {
            is_written = proposal.overwrite(key)?;
        }
        skipped += u64::from(!is_written);
    }
    Ok(skipped)
}
