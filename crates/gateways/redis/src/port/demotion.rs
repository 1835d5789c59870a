//! Closes the connections of a node that has stopped serving, as a Sentinel does to a demoted master.
//!
//! Most Sentinel clients ask for the master only when they connect. So they would stay with a node that is cut off.

use std::time::Duration;

use slipring_node::Node;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Other nodes may notice the failure later, and send clients back. So connections close several times. Afterwards they stay open,
/// for operators and for buckets that need no majority.
const ROUNDS: u32 = 5;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// A new member counts as unreachable until it has started and connected. In a small cluster, that looks like a lost majority.
const JOIN_GRACE: Duration = Duration::from_secs(10);

/// Owns the stop signal of a port's connections. Dropping it closes them too.
pub(super) struct Demotion {
    closing: watch::Sender<bool>,
    next_check: Instant,
    rounds_left: u32,
    served_at: Instant,
    /// The number of members at `served_at`.
    members: usize,
}

impl Demotion {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            closing: watch::Sender::new(false),
            next_check: now,
            rounds_left: 0,
            served_at: now,
            members: 0,
        }
    }

    /// The signal for new connections. At `true`, they answer the commands that they have read, and close.
    pub(super) fn signal(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }

    /// Waits until the node has failed, and closes the open connections. Dropping the future loses nothing.
    pub(super) async fn close_after_failure(&mut self, node: &Node) {
        loop {
            sleep_until(self.next_check).await;
            self.next_check = Instant::now() + CHECK_INTERVAL;
            // Counted first, so that a member who joins during the check is still new at the next one.
            let members = node.layout().nodes().len();
            if node.serves() {
                self.rounds_left = ROUNDS;
                self.served_at = Instant::now();
                self.members = members;
            } else if self.rounds_left > 0 && !self.awaits_new_member(node) {
                break;
            }
        }
        slipring_tasks::warn_limited!(
            "this node does not serve, so it closes Redis connections; clients can ask another Sentinel"
        );
        self.rounds_left -= 1;
        self.next_check = Instant::now() + ROUND_INTERVAL;
        std::mem::replace(&mut self.closing, watch::Sender::new(false)).send_replace(true);
    }

    fn awaits_new_member(&self, node: &Node) -> bool {
        node.layout().nodes().len() > self.members && self.served_at.elapsed() < JOIN_GRACE
    }
}

impl Drop for Demotion {
    fn drop(&mut self) {
        self.closing.send_replace(true);
    }
}
