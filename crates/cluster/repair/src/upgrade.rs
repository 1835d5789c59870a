//! Ends a rolling upgrade: when the last member supports a protocol version, the cluster makes it the minimum, unless a member
//! holds the upgrade.
//!
//! Global buckets also wait for the other clusters (`global/upgrade.rs`).

use std::time::Duration;

use slipring_requests::LocalNode;
use slipring_ring::{Amendment, NEWEST_LEVEL, Proposal, UpgradeEnd};
use slipring_tasks::coarse_sleep;

/// The interval between two looks at the members' versions.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn run(local: LocalNode) {
    while !local.view().layout.has_used(NEWEST_LEVEL) {
        if local.view().layout.level() >= NEWEST_LEVEL && local.routing.group().is_leader() {
            let finish =
                Amendment::FinishUpgrade { level: NEWEST_LEVEL, end: UpgradeEnd::Automatic, author: None };
            match local.routing.submit(Proposal::Amendment(finish)).await {
                Ok(_) => tracing::info!(
                    protocol = NEWEST_LEVEL,
                    "all members are upgraded; nodes of earlier releases can no longer join or start"
                ),
                Err(error) => {
                    tracing::debug!(%error, "the layout group has not agreed on the new protocol version")
                }
            }
        }
        coarse_sleep(INTERVAL).await;
    }
    std::future::pending().await
}
