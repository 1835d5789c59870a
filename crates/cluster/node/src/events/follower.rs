//! Waits until a state of the node differs from the one that a listener knows.

use std::time::Duration;

use tokio::sync::watch;

use super::difference::{State, Step, difference};
use crate::node::Node;

/// A new layout wakes a follower at once. Gossip and elections wake nobody, so a waiting follower checks them at this interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Follower<K> {
    node: Node,
    epochs: watch::Receiver<u64>,
    /// `None` before the first report.
    reported: Option<State<K>>,
}

impl<K: Copy + Ord> Follower<K> {
    pub(super) fn new(node: &Node) -> Self {
        Self { node: node.clone(), epochs: node.running.local.routing.epochs(), reported: None }
    }

    /// The steps to the state that `observe` returns. Only the first call returns without any.
    ///
    /// Returns `None` once the node stops, or `observe` finds no state.
    pub(super) async fn next(
        &mut self,
        observe: impl Fn(&Node) -> Option<State<K>>,
    ) -> Option<Vec<(Step, K)>> {
        while !is_stopping(&self.node) {
            let is_first = self.reported.is_none();
            let steps = self.advance_to(observe(&self.node)?);
            if is_first || !steps.is_empty() {
                return Some(steps);
            }
            drop(tokio::time::timeout(CHECK_INTERVAL, self.epochs.changed()).await);
        }
        None
    }

    /// The steps to a state, which then counts as reported.
    pub(super) fn advance_to(&mut self, state: State<K>) -> Vec<(Step, K)> {
        let steps = difference(&self.reported.take().unwrap_or_default(), &state);
        self.reported = Some(state);
        steps
    }
}

/// Whether the shutdown of a node has begun, or the node has ended by itself.
pub(crate) fn is_stopping(node: &Node) -> bool {
    let is_shutting_down = *node.running.stopping.borrow();
    is_shutting_down || node.running.local.peering.tasks.end_reason().is_some()
}
