//! `/peers`, `/clusters` and `/cache/members`: the members of the cluster.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::response::{IntoResponse, Json};
use serde_json::json;
use slipring_http::Failure;
use slipring_node::Node;
use slipring_node::accounts::{Right, check};

/// All members, with the cluster of each.
pub(super) async fn peers(State(node): State<Node>) -> Result<impl IntoResponse, Failure> {
    check(Right::Observe, None, &[], &[])?;
    let layout = node.layout();
    let members = layout.nodes().iter().map(|(id, entry)| {
        json!({
            "id": id,
            "cluster_id": layout.cluster(),
            "addresses": [entry.addresses.peer],
            "http": entry.addresses.http,
            "is_connected": node.is_connected(*id),
        })
    });
    Ok(Json(members.collect::<Vec<_>>()))
}

/// The ids of the members, by cluster. There is one cluster.
pub(super) async fn clusters(State(node): State<Node>) -> Result<impl IntoResponse, Failure> {
    check(Right::Observe, None, &[], &[])?;
    let layout = node.layout();
    let members: Vec<_> = layout.nodes().keys().map(ToString::to_string).collect();
    Ok(Json(BTreeMap::from([(layout.cluster().to_string(), members)])))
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
