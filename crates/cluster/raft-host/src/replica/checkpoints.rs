//! Decides when a replica's in-memory table writes its records to the engine.
//!
//! A later checkpoint stores a busy page less often. An earlier one frees memory and the log, and leaves less to replay.

use std::time::Duration;

use slipring_model::{Error, Room};
use slipring_replica::{TableUsage, stored};

use super::memory::table_bytes_max;
use super::{Replica, ReplicaContext};

/// An applied entry waits for a checkpoint until the first tick after this time.
const AGE_MAX: Duration = Duration::from_secs(1);
/// `AGE_MAX` in ticks.
pub(super) const AGE_TICKS_MAX: u32 = 10;

impl Replica {
    /// Checkpoints the table if that cannot wait. Call it after each applied entry.
    #[inline]
    pub(super) fn checkpoint_if_due(
        &mut self,
        ctx: &ReplicaContext<'_>,
        usage: TableUsage,
        is_urgent: bool,
    ) -> Result<(), Error> {
        self.dirty_since.get_or_insert(ctx.tick.now);
        // Only the engine can free the room of deleted records and of old entries, and only it tells caching clients of a change.
        let is_due = is_urgent
            || usage.exceeds(table_bytes_max(ctx, self.table_share))
            || ctx.disk().is_observed()
            || ctx.disk().room(0) != Room::Ample;
        if is_due { self.checkpoint_table() } else { Ok(()) }
    }

    /// Checkpoints the table once its oldest change has reached `AGE_MAX`. Call it at each tick.
    pub(super) fn checkpoint_if_old(&mut self, ctx: &ReplicaContext<'_>) -> Result<(), Error> {
        if self.dirty_since.take_if(|since| ctx.tick.now.since(*since) >= AGE_MAX).is_some() {
            self.checkpoint_table()?;
            self.table.shrink();
        }
        Ok(())
    }

    pub(super) fn checkpoint_table(&self) -> Result<(), Error> {
        self.table.checkpoint().map_err(stored)
    }
}
