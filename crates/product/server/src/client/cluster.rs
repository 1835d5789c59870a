//! The state of the cluster, and the names of its nodes.

use anyhow::Context;
use serde_json::Value;
use slipring_client::output::visible;
use slipring_model::NodeId;
use slipring_node::Status;
use slipring_ring::Addresses;

use super::Client;

impl Client {
    /// The cluster as the node sees it.
    pub(crate) fn cluster(&self) -> anyhow::Result<Status> {
        read(self.ask_json("GET", "/v1/cluster", None)?)
    }
}

pub(super) fn read(answer: Value) -> anyhow::Result<Status> {
    serde_json::from_value(answer)
        .context("cannot read the response of the node; use the slipring binary of the node's version")
}

/// The short id of a node with a mark, and its name if it has one.
pub(crate) fn titled(id: NodeId, mark: &str, addresses: &Addresses) -> String {
    format!("{}{mark} {}", id.short(), visible(&addresses.name)).trim_end().to_owned()
}
