//! Routes for an upgrade: its state, and the end of its hold.

use axum::extract::State;
use axum::response::Json;
use serde::Serialize;
use slipring_node::{Node, finish_upgrade};

use super::failure::Failure;
use super::json::JsonBody;

#[derive(Serialize)]
pub(super) struct UpgradeReply {
    /// Whether the cluster writes only what the previous release reads, until its upgrade is finished.
    held: bool,
    /// The newest protocol version that the cluster may use.
    protocol: u8,
    /// The oldest version with which a node may join or start.
    minimum: u8,
    /// The newest version that the releases of all members support.
    installed: u8,
    /// The members whose release is older than that of another.
    behind: Vec<String>,
}

/// The state of the cluster's upgrade.
///
/// # Operation
/// - Tag: Cluster
/// - 200: The state.
pub(super) async fn show(State(node): State<Node>) -> Json<UpgradeReply> {
    Json(describe(&node))
}

/// Ends the hold of an upgrade. Afterwards no node can return to the previous release.
///
/// # Operation
/// - Tag: Cluster
/// - 200: The upgrade has finished.
/// - 409: A member runs an earlier release.
pub(super) async fn finish(State(node): State<Node>, _: JsonBody) -> Result<Json<UpgradeReply>, Failure> {
    finish_upgrade(&node).await?;
    Ok(Json(describe(&node)))
}

fn describe(node: &Node) -> UpgradeReply {
    let layout = node.layout();
    let levels = || layout.nodes().iter().map(|(id, entry)| (id, entry.versions.released().newest));
    let newest = levels().map(|(_, level)| level).max().unwrap_or(0);
    UpgradeReply {
        held: layout.is_upgrade_held(),
        protocol: layout.level(),
        minimum: layout.minimum_level(),
        installed: layout.installed_level(),
        behind: levels().filter(|(_, level)| *level < newest).map(|(id, _)| id.short()).collect(),
    }
}
