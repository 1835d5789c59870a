//! The routes for the clients and the slow logs of all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use axum::extract::State;
use axum::response::Json;
use serde::Serialize;
use slipring_http::{Failure, base64};
use slipring_model::NodeId;
use slipring_node::Node;
use slipring_redis::inspect;

const CLIENTS_PER_NODE_MAX: usize = 100;
const SLOW_COMMANDS_MAX: usize = 128;

#[derive(Serialize)]
pub(super) struct Clients {
    nodes: Vec<NodeClients>,
    /// The nodes that did not answer.
    silent_nodes: Vec<NodeId>,
}

#[derive(Serialize)]
struct NodeClients {
    node: NodeId,
    /// The number of all its connections.
    connections: usize,
    /// The fields of CLIENT LIST for the 100 connections that were active last. Long values are cut.
    clients: Vec<BTreeMap<String, String>>,
}

#[derive(Serialize)]
pub(super) struct SlowLog {
    commands: Vec<SlowCommand>,
    /// The nodes that did not answer.
    silent_nodes: Vec<NodeId>,
}

#[derive(Serialize)]
struct SlowCommand {
    node: NodeId,
    /// The Unix time, rounded down to a second.
    at_ms: u64,
    duration_us: u64,
    /// The command, shortened as in SLOWLOG GET.
    words_base64: Vec<String>,
    address: String,
    client_name: String,
}

/// The connections to the Redis ports of all nodes. Needs the permission for CLIENT LIST.
///
/// # Operation
/// - Tag: Cluster
/// - 200: The connections, by node.
pub(super) async fn clients(State(node): State<Node>) -> Result<Json<Clients>, Failure> {
    let survey = inspect::clients(&node, CLIENTS_PER_NODE_MAX).await?;
    let nodes = survey.answers.into_iter().map(|(node, active)| NodeClients {
        node,
        connections: active.connections,
        clients: active.fields,
    });
    Ok(Json(Clients { nodes: nodes.collect(), silent_nodes: survey.silent }))
}

/// The slow Redis commands of all nodes. Needs the permission for SLOWLOG GET.
///
/// # Operation
/// - Tag: Cluster
/// - 200: Up to 128 commands, the latest first.
pub(super) async fn slow_log(State(node): State<Node>) -> Result<Json<SlowLog>, Failure> {
    let survey = inspect::slow_log(&node, SLOW_COMMANDS_MAX).await?;
    let mut entries = Vec::new();
    for (node, log) in &survey.answers {
        entries.extend(log.iter().map(|entry| (*node, entry)));
    }
    entries.sort_by_key(|(_, entry)| Reverse(entry.at));
    let commands = entries.into_iter().take(SLOW_COMMANDS_MAX).map(|(node, entry)| SlowCommand {
        node,
        at_ms: entry.at.saturating_mul(1000),
        duration_us: entry.took.as_micros() as u64,
        words_base64: entry.arguments.iter().map(|word| base64::encode(word)).collect(),
        address: entry.address.clone(),
        client_name: String::from_utf8_lossy(&entry.client_name).into_owned(),
    });
    Ok(Json(SlowLog { commands: commands.collect(), silent_nodes: survey.silent }))
}
