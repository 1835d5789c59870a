//! The state of the nodes' clocks in `status`.

use anyhow::Result;
use slipring_client::output::explain;
use slipring_node::{NodeStatus, Status};

/// The tolerated deviation of a clock from the agreed time, in milliseconds.
const OFF_MS: u64 = 500;

/// The deviation of a node's clock, for the table.
pub(super) fn ahead(node: &NodeStatus) -> String {
    match node.clock_ahead_ms {
        None => "?".to_owned(),
        Some(by_ms) if is_off(by_ms) => format!("{} OFF", seconds(by_ms)),
        Some(by_ms) => seconds(by_ms),
    }
}

/// Reports nodes with wrong clocks.
pub(super) fn tell(status: &Status) -> Result<()> {
    for node in &status.nodes {
        if let Some(by_ms) = node.clock_ahead_ms.filter(|by_ms| is_off(*by_ms)) {
            explain!(
                "the clock of node {} deviates by {} from the agreed time; check its time service (NTP)",
                node.id.short(),
                seconds(by_ms)
            );
        }
    }
    if !status.clocks_agree {
        explain!(
            "no majority of the clocks agrees, so quorum buckets refuse writes with a time to live; check their time services (NTP)"
        );
    }
    Ok(())
}

fn is_off(by_ms: i64) -> bool {
    by_ms.unsigned_abs() > OFF_MS
}

fn seconds(by_ms: i64) -> String {
    format!("{:+.3} s", by_ms as f64 / 1_000.0)
}
