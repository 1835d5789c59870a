//! Decides whether clients should use this node.

use slipring_model::NodeId;
use slipring_replica::{BucketView, View};

use crate::running::Running;

impl Running {
    /// Checks that this node can serve clients now, and has the writes that it missed before its start.
    pub(crate) fn check_ready(&self) -> Result<(), String> {
        self.check_serves()?;
        self.shards.check_leaders_reachable()?;
        self.repair.check_caught_up()
    }

    /// Checks that this node can serve clients now.
    ///
    /// # Errors
    /// The reason why it cannot.
    pub(crate) fn check_serves(&self) -> Result<(), String> {
        let peering = &self.local.peering;
        if let Some(reason) = peering.tasks.end_reason() {
            return Err(reason);
        }
        peering.check_may_serve().map_err(|error| error.message.into_owned())?;
        let view = self.local.view();
        let nodes = view.layout.nodes();
        let reachable = nodes.keys().filter(|node| peering.is_reachable(**node)).count();
        if reachable * 2 <= nodes.len() && !self.is_among_survivors(&view) {
            return Err(format!("only {reachable} of {} nodes can be reached", nodes.len()));
        }
        Ok(())
    }

    /// Whether the members that this node reaches are the cluster, although most others are silent. Departed nodes stay members until
    /// they are given up, but they lose their votes. The small side of a network partition can have the votes too, so all keys of
    /// some bucket must also be within reach.
    fn is_among_survivors(&self, view: &View) -> bool {
        let is_reachable = |node: &&NodeId| self.local.peering.is_reachable(**node);
        let voters = self.local.routing.group().status().voters;
        let is_served = |known: &BucketView| {
            known.places.iter().all(|place| {
                place.replicas.iter().filter(is_reachable).count()
                    >= usize::from(place.quorum.r.max(place.quorum.w))
            })
        };
        voters.len() > 1
            && voters.iter().filter(is_reachable).count() > voters.len() / 2
            && view.buckets().any(is_served)
    }
}
