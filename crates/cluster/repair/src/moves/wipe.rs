//! Removes the partitions that this node no longer holds, and the leftovers of earlier assignments.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::Error;
use slipring_replica::{BucketView, Class, View, Wiped, stored};
use slipring_ring::TableId;

use super::Moves;
use super::held::Leftover;

/// The pause before the next attempt if some data could not be removed.
const RETRY_AFTER: Duration = Duration::from_millis(500);

impl Moves {
    /// Removes leftovers until the node stops.
    pub(super) async fn run_wiper(self: Arc<Self>) {
        let mut adopted = self.local.routing.epochs();
        let mut may_have_leftovers = true;
        loop {
            tokio::select! {
                biased;
                () = self.held.wake_wiper.notified() => {}
                Ok(()) = adopted.changed() => {}
                () = tokio::time::sleep(RETRY_AFTER), if may_have_leftovers => {}
            }
            let (view, leftovers) = self.leftovers_now();
            may_have_leftovers = !leftovers.is_empty();
            if !leftovers.is_empty()
                && let Err(error) = self.wipe(&view, &leftovers).await
            {
                tracing::warn!(%error, "leftovers could not be removed yet");
            }
        }
    }

    /// The current view of this node, and the leftovers in it.
    fn leftovers_now(&self) -> (Arc<View>, Vec<Leftover>) {
        // The notes must not belong to a later view.
        let _turn = self.held.turn();
        let view = self.local.view();
        let leftovers = self.held.leftovers(&view);
        (view, leftovers)
    }

    /// Removes leftovers and notes those that are gone. A partition that a later view gave back does not count as gone.
    /// This node may have to give it away again, and then its data is still there.
    async fn wipe(&self, view: &Arc<View>, leftovers: &[Leftover]) -> Result<(), Error> {
        let mut gone = Vec::with_capacity(leftovers.len());
        for leftover in leftovers {
            if leftover.had.is_none() || self.wipe_one(view, leftover).await? {
                gone.push(*leftover);
            }
        }
        self.local.stores.syncer.mark_dirty();
        // Without this sync, a power failure could restore data that the notes below declare as gone.
        self.local.stores.next_sync().await?;
        let _turn = self.held.turn();
        let now = self.local.view();
        let still = self.held.leftovers(&now);
        let settled: Vec<Leftover> = gone.into_iter().filter(|leftover| still.contains(leftover)).collect();
        self.held.settle(&self.local.stores.meta, &settled).map_err(stored)?;
        for leftover in settled {
            of_table(&now, leftover.table)
                .for_each(|bucket| bucket.bucket.quorum().close(leftover.partition, false));
        }
        Ok(())
    }

    /// Removes a leftover. Returns `false` if it is no longer one in a later view.
    async fn wipe_one(&self, view: &View, leftover: &Leftover) -> Result<bool, Error> {
        for bucket in of_table(view, leftover.table) {
            // This check runs under the partition's lock, because a later view may have given the partition back.
            let is_left = || {
                let now = self.local.view();
                now.layout.table_of(bucket.bucket.id) == Some(leftover.table)
                    && self.held.is_left(&now, leftover)
            };
            let mut from = leftover.partition.start(view.bits);
            loop {
                let wipe = || bucket.bucket.quorum().wipe_some(leftover.partition, from, is_left);
                match self.local.stores.budget.run(Class::Upkeep, wipe).await? {
                    Wiped::Until(next) => from = next,
                    Wiped::All => break,
                    Wiped::Nothing => return Ok(false),
                }
            }
        }
        Ok(true)
    }
}

/// Closes the partitions that this node will hold again, so that they refuse requests until their leftovers are gone.
pub(super) fn close(view: &View, left: &[Leftover]) {
    for leftover in left.iter().filter(|leftover| leftover.now.is_some()) {
        of_table(view, leftover.table)
            .for_each(|bucket| bucket.bucket.quorum().close(leftover.partition, true));
    }
}

/// The quorum buckets that use a table.
pub(super) fn of_table(view: &View, table: TableId) -> impl Iterator<Item = &BucketView> {
    view.quorum_buckets().filter(move |bucket| bucket.table == table)
}

#[cfg(test)]
mod tests {
    use slipring_model::PartitionId;

    use slipring_samples::{settled, view_of};

    use super::*;

    #[test]
    fn partition_with_leftovers_is_closed_only_in_its_own_table() {
        let view = view_of(&settled(3), 1);
        let left = |partition, now| Leftover {
            table: TableId(3),
            partition: PartitionId(partition),
            bits: 1,
            had: Some(1),
            now,
        };
        close(&view, &[left(0, Some(2)), left(1, None)]);
        let closed = |bucket: &BucketView| [0, 1].map(|at| bucket.bucket.quorum().is_closed(PartitionId(at)));
        assert_eq!(view.buckets().map(closed).collect::<Vec<_>>(), [[true, false], [false, false]]);
        assert_eq!(of_table(&view, TableId(2)).count(), 1);
    }
}
