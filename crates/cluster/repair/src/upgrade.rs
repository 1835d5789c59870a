//! Ends a rolling upgrade: when the last member supports a protocol version, the cluster makes it the minimum, unless a member
//! holds the upgrade.
//!
//! Global buckets also wait for the other clusters (`global/upgrade.rs`).

use std::time::Duration;

use slipring_requests::LocalNode;
use slipring_ring::{Amendment, INTENTS_LEVEL, Layout, NEWEST_LEVEL, Proposal};
use slipring_tasks::coarse_sleep;

/// The interval between two looks at the members' versions.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn run(local: LocalNode) {
    while !local.view().layout.has_used(NEWEST_LEVEL) {
        if let Some(step) = next_step(&local.view().layout)
            && local.routing.group().is_leader()
        {
            let proposal = Proposal::Amendment(step);
            let protocol = proposal.level();
            match local.routing.submit(proposal).await {
                Ok(_) => tracing::info!(
                    protocol,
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

fn next_step(layout: &Layout) -> Option<Amendment> {
    if layout.level() >= NEWEST_LEVEL {
        return Some(Amendment::FinishUpgrade { ends_hold: false, author: None });
    }
    (layout.level() >= INTENTS_LEVEL && !layout.has_used(INTENTS_LEVEL)).then_some(Amendment::RequireIntents)
}
