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

/// Owns the stop signal of a port's connections. Dropping it closes them too.
pub(super) struct Demotion {
    closing: watch::Sender<bool>,
    next_check: Instant,
    rounds_left: u32,
}

impl Demotion {
    pub(super) fn new() -> Self {
        Self { closing: watch::Sender::new(false), next_check: Instant::now(), rounds_left: 0 }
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
            if node.serves() {
                self.rounds_left = ROUNDS;
            } else if self.rounds_left > 0 {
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
}

impl Drop for Demotion {
    fn drop(&mut self) {
        self.closing.send_replace(true);
    }
}
