//! A leader brings the records of earlier releases into the present format, one step in each proposal with upkeep.
//!
//! Each replica notes the range that it has yet to examine, and migrates it when it leads. Where another leader has already migrated,
//! it reads only the keys.

use std::ops::RangeInclusive;

use slipring_model::{Position, Room};
use slipring_replica::Proposal;
use slipring_tasks::warn_limited;

use super::{Replica, ReplicaContext};
use crate::shard::MigrationProgress;

/// With less room above the reserve, the entries of a migration must not stay in the log. They would take the room that it waits for.
const LOG_HEADROOM_BYTES: u64 = 16 * 1024 * 1024;

impl Replica {
    /// The room by which the log decides how many applied entries it keeps.
    pub(super) fn room_for_log(&self, ctx: &ReplicaContext<'_>) -> Room {
        let may_migrate = self.census.unmigrated.is_some();
        match ctx.disk().room(0) {
            Room::Ample if may_migrate && !ctx.bucket.has_headroom(LOG_HEADROOM_BYTES) => Room::Scarce,
            room => room,
        }
    }

    /// Stores new cells apart from the keys. After a failure, the next layout or the first object tries again.
    pub(super) fn divide_spaces(ctx: &ReplicaContext<'_>) {
        if let Err(error) = ctx.bucket.divide_spaces() {
            warn_limited!(bucket = %ctx.bucket.name, %error, "the format of the data directory could not be raised");
        }
    }
}

/// Adds the next step to a proposal without changes. Returns whether another one can follow at once.
pub(super) fn migrate(
    ctx: &ReplicaContext<'_>,
    unmigrated: &mut Option<RangeInclusive<Position>>,
    proposal: &mut Proposal<'_>,
) -> bool {
    let layout = &ctx.view.layout;
    let Some(range) = unmigrated.clone() else { return false };
    // A restore repeats its headers, and a conversion would copy a key again after each step.
    if layout.is_being_filled(ctx.bucket.id) || layout.conversions().of_source(ctx.bucket.id).is_some() {
        return false;
    }
    let step = match proposal.migrate(range.clone()) {
        Ok(step) => step,
        Err(error) => {
            warn_limited!(bucket = %ctx.bucket.name, %error, "the migration of a shard cannot go on");
            return false;
        }
    };
    ctx.shard.host.metrics.migrated_bytes.inc_by(step.moved_bytes as u64);
    *unmigrated = step.next.map(|next| next..=*range.end());
    let mut shown = ctx.shard.migration.lock();
    let Some(next) = step.next else {
        if shown.take().is_some() {
            tracing::info!(bucket = %ctx.bucket.name, shard = ctx.shard.id.number, "a shard has the present format");
        }
        return false;
    };
    if step.moved_bytes > 0 || step.lacks_room || shown.is_some() {
        let shard = ctx.range();
        *shown = Some(MigrationProgress {
            percent: (next.0 - shard.start().0) / ((shard.end().0 - shard.start().0) / 100),
            moved_bytes: shown.map_or(0, |shown| shown.moved_bytes) + step.moved_bytes as u64,
            lacks_room: step.lacks_room,
        });
    }
    if !step.lacks_room {
        // A step without changes makes no entry, so no commit would trigger the next step.
        ctx.shard.wake_replica();
    }
    !step.lacks_room
}

#[cfg(test)]
mod tests;
