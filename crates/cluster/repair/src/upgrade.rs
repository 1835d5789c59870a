//! Ends a rolling upgrade: when the last member supports cells that merge by intent, the cluster requires them.
//!
//! Global buckets also wait for the other clusters (`global/upgrade.rs`).

use std::time::Duration;

use slipring_requests::LocalNode;
use slipring_ring::{Amendment, INTENTS_LEVEL, Proposal};
use slipring_tasks::coarse_sleep;

/// The interval between two looks at the members' versions.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn run(local: LocalNode) {
    while !local.view().layout.requires_intents() {
        if local.view().level >= INTENTS_LEVEL && local.routing.group().is_leader() {
            match local.routing.submit(Proposal::Amendment(Amendment::RequireIntents)).await {
                Ok(_) => tracing::info!(
                    protocol = INTENTS_LEVEL,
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
