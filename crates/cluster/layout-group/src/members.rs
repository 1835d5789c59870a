//! Keeping the layout group's members in step with the layout it agrees on.
//!
//! The leader adds every node of the layout to the group, and lets those vote that the reconciler has chosen.
//! Repeating a step is harmless; a step that fails is tried again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::{Group, Members};
use slipring_model::NodeId;
use slipring_ring::Layout;
use slipring_tasks::coarse_sleep;
use tokio::sync::watch;

use crate::machine::LayoutMachine;

/// How often the leader compares, beside each change of the layout or of the chosen voters.
const INTERVAL: Duration = Duration::from_millis(300);

/// Runs until the group is stopped.
pub(crate) async fn follow(
    group: Arc<Group<LayoutMachine>>,
    mut layouts: watch::Receiver<Option<Arc<Layout>>>,
    mut chosen: watch::Receiver<BTreeSet<NodeId>>,
) {
    while !group.has_ended() {
        let layout = layouts.borrow_and_update().clone();
        let voters = chosen.borrow_and_update().clone();
        if let Some(layout) = layout.filter(|_| group.is_leader())
            && let Err(error) = group.change_members(&members_of(&layout, &voters)).await
        {
            tracing::debug!(%error, "the layout group's members are not yet as the layout says");
        }
        tokio::select! {
            biased;
            changed = layouts.changed() => if changed.is_err() { return },
            Ok(()) = chosen.changed() => {}
            () = coarse_sleep(INTERVAL) => {}
        }
    }
}

/// A choice with a node that has left since is out of date, and changes no vote.
fn members_of(layout: &Layout, voters: &BTreeSet<NodeId>) -> Members {
    let number = |node| layout.nodes().get(node).map(|entry| entry.raft_id);
    Members {
        nodes: layout.nodes().iter().map(|(node, entry)| (entry.raft_id, *node)).collect(),
        voters: voters.iter().map(number).collect::<Option<_>>().unwrap_or_default(),
    }
}
