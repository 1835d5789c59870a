//! Keeps the [`Census`] of a replica. It is stored with each applied entry, so a shard knows its size right after a crash.

use slipring_model::{Position, record_name};
use slipring_replica::{KeyTotals, changes};
use slipring_service::keyspace::ShardRecord;
use slipring_storage::RecordSpace;

use super::pages::hull;
use super::{Replica, ReplicaContext};
use crate::store::Census;

impl Census {
    /// The census after the changes of an entry. `visit` gets each change, which spares the caller a pass of its own.
    #[inline]
    pub(super) fn after(&self, changes: &[u8], mut visit: impl FnMut(&changes::Changed<'_>)) -> Self {
        let mut totals = self.key_totals();
        let mut unmigrated = self.unmigrated.clone();
        let mut has_cells = false;
        for change in changes::each(changes) {
            change.count(&mut totals);
            visit(&change);
            let Some(record) = change.record else { continue };
            // A restore or a conversion may bring pages under the key of their collection. They precede its header.
            has_cells |= !change.is_splice() && RecordSpace::of(change.name) == RecordSpace::Cells;
            if has_cells
                && record_name::is_key(change.name)
                && ShardRecord::decode(record).is_some_and(|header| !header.kind.is_string())
            {
                let position = Position::of(change.name);
                unmigrated = Some(hull(unmigrated, position..=position));
                has_cells = false;
            }
        }
        Self { totals: totals.map(|totals| (totals.keys, totals.ending)), unmigrated }
    }

    fn key_totals(&self) -> Option<KeyTotals> {
        self.totals.map(|(keys, ending)| KeyTotals { keys, ending })
    }
}

impl Replica {
    pub(super) fn set_census(&mut self, ctx: &ReplicaContext<'_>, census: Census) {
        if !self.has_split() {
            ctx.bucket.publish_totals(*ctx.range().start(), census.key_totals());
        }
        self.census = census;
    }

    /// Adopts the bucket's key counts if the totals are unknown, once the bucket has counted complete and undamaged records.
    pub(super) fn adopt_count(&mut self, ctx: &ReplicaContext<'_>) {
        if self.census.totals.is_some() || self.uncounted.is_some() || !self.is_readable() {
            return;
        }
        let troubles = ctx.bucket.troubles();
        if troubles.is_none() || !ctx.bucket.has_counted(&ctx.range()) {
            return;
        }
        let KeyTotals { keys, ending } = ctx.bucket.counted_totals(&ctx.range());
        // A failed write makes the bucket count again, at any time.
        if ctx.bucket.troubles() == troubles && ctx.bucket.has_counted(&ctx.range()) {
            self.set_census(ctx, Census { totals: Some((keys, ending)), ..self.census.clone() });
        }
    }
}
