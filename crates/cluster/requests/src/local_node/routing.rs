//! The layout that requests use, and the group that changes it.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Cache, Guard};
use slipring_layout_group::{LayoutGroup, PROPOSAL_PATIENCE, ProposeError};
use slipring_replica::View;
use slipring_ring::{Applied, Command, Proposal};
use tokio::sync::watch;

/// The layout of this node, as requests see it.
pub struct Routing {
    view: ArcSwap<View>,
    /// The epoch of the latest layout with all its fences in force on this node.
    adopted: watch::Sender<u64>,
    group: LayoutGroup,
}

impl Routing {
    /// Starts with a view that has its fences in force.
    #[must_use]
    pub fn new(group: LayoutGroup, view: Arc<View>) -> Self {
        Self { adopted: watch::Sender::new(view.epoch()), view: ArcSwap::new(view), group }
    }

    /// The view for new requests.
    #[must_use]
    pub fn current(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// A short-lived reference to the same view, at a lower cost.
    #[must_use]
    pub fn load(&self) -> Guard<Arc<View>> {
        self.view.load()
    }

    /// For a loop that needs the view again and again. While that stays the same, a load only compares two pointers.
    pub(crate) fn cached(&self) -> Cache<&ArcSwap<View>, Arc<View>> {
        Cache::new(&self.view)
    }

    /// Sets the view for new requests. Its fences must be in force before [`Routing::adopted`] is called.
    pub fn replace(&self, view: Arc<View>) {
        self.view.store(view);
    }

    /// Records that the fences of a layout are in force and that writes in flight use its quorums.
    pub fn adopted(&self, epoch: u64) {
        self.adopted.send_replace(epoch);
    }

    /// Returns a channel that receives the epoch of each layout once its fences are in force.
    #[must_use]
    pub fn epochs(&self) -> watch::Receiver<u64> {
        self.adopted.subscribe()
    }

    /// Waits up to `patience` until this node uses a layout at least as new as `epoch`. Returns whether it does.
    pub async fn at_least(&self, epoch: u64, patience: Duration) -> bool {
        let mut adopted = self.adopted.subscribe();
        let waited = tokio::time::timeout(patience, adopted.wait_for(|known| *known >= epoch)).await;
        matches!(waited, Ok(Ok(_)))
    }

    /// This node's member of the layout group.
    #[must_use]
    pub fn group(&self) -> &LayoutGroup {
        &self.group
    }

    /// Proposes a change of the layout to its group.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        self.submit(Proposal::Command(command)).await
    }

    /// As [`Routing::propose`], for any proposal.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn submit(&self, proposal: Proposal) -> Result<Applied, ProposeError> {
        self.group.submit(proposal, PROPOSAL_PATIENCE).await
    }
}
