//! `/peers`, `/clusters` and `/cache/members`: the nodes of the cluster, and those of its federation.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::response::{IntoResponse, Json, Response};
use serde::Deserialize;
use serde_json::json;
use slipring_federation::{ClusterStatus, Federation};
use slipring_http::{Failure, Parameters};
use slipring_model::NodeId;
use slipring_node::Node;
use slipring_node::accounts::{Right, check};

#[derive(Deserialize)]
pub(super) struct Query {
    #[serde(default)]
    details: bool,
}

/// All nodes, with the cluster of each.
pub(super) async fn peers(State(node): State<Node>) -> Result<impl IntoResponse, Failure> {
    let (others, layout) = (other_clusters(&node)?, node.layout());
    let own = layout.nodes().iter().map(|(id, entry)| {
        (*id, layout.cluster(), &entry.addresses.peer, &entry.addresses.http, node.is_connected(*id))
    });
    let remote = others.iter().flat_map(|cluster| {
        cluster.nodes.iter().map(|one| (one.id, cluster.id, &one.peer, &one.http, cluster.is_connected))
    });
    let all: Vec<_> = own.chain(remote).collect();
    let ids: Vec<NodeId> = all.iter().map(|(id, ..)| *id).collect();
    let described = all.into_iter().map(|(id, cluster, peer, http, is_connected)| {
        json!({
            "id": id,
            "cluster_id": cluster,
            "addresses": [peer],
            "peers": ids,
            "http": http,
            "is_connected": is_connected,
        })
    });
    Ok(Json(described.collect::<Vec<_>>()))
}

/// The ids of the nodes, by cluster. With details, each cluster has its region, its addresses and its round trip instead.
pub(super) async fn clusters(
    State(node): State<Node>,
    Parameters(query): Parameters<Query>,
) -> Result<Response, Failure> {
    if query.details {
        let all =
            Federation::of(&node)?.clusters()?.into_iter().map(|cluster| (cluster.id.to_string(), cluster));
        return Ok(Json(all.collect::<BTreeMap<_, _>>()).into_response());
    }
    let ids =
        |cluster: ClusterStatus| (cluster.id.to_string(), cluster.nodes.iter().map(|one| one.id).collect());
    let mut all: BTreeMap<String, Vec<NodeId>> = other_clusters(&node)?.into_iter().map(ids).collect();
    all.insert(node.cluster().to_string(), node.layout().nodes().keys().copied().collect());
    Ok(Json(all).into_response())
}

fn other_clusters(node: &Node) -> Result<Vec<ClusterStatus>, Failure> {
    check(Right::Observe, None, &[], &[])?;
    // A program may serve these routes on a node without a federation.
    let Ok(federation) = Federation::of(node) else { return Ok(Vec::new()) };
    Ok(federation.clusters()?.into_iter().filter(|cluster| !cluster.is_own).collect())
}

/// The members that this node can reach.
pub(super) async fn of_cache(State(node): State<Node>) -> Result<impl IntoResponse, Failure> {
    check(Right::Observe, None, &[], &[])?;
    let layout = node.layout();
    let port = |address: &str| address.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let members = layout.nodes().iter().filter(|(id, _)| node.is_connected(**id)).map(|(id, entry)| {
        let (peer, http) = (&entry.addresses.peer, &entry.addresses.http);
        json!({ "name": id, "addr": peer, "port": port(peer), "http_port": port(http) })
    });
    Ok(Json(members.collect::<Vec<_>>()))
}
