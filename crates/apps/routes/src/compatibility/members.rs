//! `/peers`, `/clusters` and `/cache/members`: the nodes of the cluster, and those of its federation.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use axum::extract::State;
use axum::response::Json;
use serde::{Deserialize, Serialize};
use slipring_federation::{ClusterStatus, federation_of};
use slipring_http::{Failure, Parameters};
use slipring_model::{ClusterId, NodeId};
use slipring_node::accounts::{Right, check};
use slipring_node::{Dialect, Node};

#[derive(Deserialize)]
pub(super) struct Query {
    #[serde(default)]
    details: bool,
}

#[derive(Serialize)]
pub(super) struct Peer {
    addresses: [String; 1],
    cluster_id: String,
    http: String,
    id: NodeId,
    is_connected: bool,
    peers: Vec<NodeId>,
}

/// The clusters of the federation, by id.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Clusters {
    NodeIds(BTreeMap<String, Vec<NodeId>>),
    Details(BTreeMap<String, ClusterStatus>),
}

#[derive(Serialize)]
pub(super) struct CacheMember {
    addr: String,
    http_port: Option<u16>,
    name: String,
    port: Option<u16>,
}

/// All nodes of the cluster and of its federation.
///
/// # Operation
/// - Tag: Older routes
/// - 200: A list of id, cluster_id, addresses, peers, http and is_connected.
pub(super) async fn peers(State(node): State<Node>) -> Result<Json<Vec<Peer>>, Failure> {
    let (others, layout) = (other_clusters(&node)?, node.layout());
    let names = ClusterNames::new(&node, &others);
    let own = layout.nodes().iter().map(|(id, entry)| {
        (*id, layout.cluster(), &entry.addresses.peer, &entry.addresses.http, node.is_connected(*id))
    });
    let remote = others.iter().flat_map(|cluster| {
        cluster.nodes.iter().map(|one| (one.id, cluster.id, &one.peer, &one.http, cluster.is_connected))
    });
    let all: Vec<_> = own.chain(remote).collect();
    let ids: Vec<NodeId> = all.iter().map(|(id, ..)| *id).collect();
    let described = all.into_iter().map(|(id, cluster, peer, http, is_connected)| Peer {
        addresses: [if is_replicator(&node) { multiaddress(peer) } else { peer.clone() }],
        cluster_id: names.of(cluster),
        http: http.clone(),
        id,
        is_connected,
        peers: ids.clone(),
    });
    Ok(Json(described.collect::<Vec<_>>()))
}

/// The ids of all nodes, by cluster of the federation.
///
/// # Operation
/// - Tag: Older routes
/// - Query `details`: In place of its ids, each cluster has its region, round_trip_ms from this node, and its nodes
///   with their addresses. `{ type = "boolean", default = false }`
/// - 200: An object with one field for each cluster.
pub(super) async fn clusters(
    State(node): State<Node>,
    Parameters(query): Parameters<Query>,
) -> Result<Json<Clusters>, Failure> {
    let others = other_clusters(&node)?;
    let names = ClusterNames::new(&node, &others);
    if query.details {
        let all =
            federation_of(&node)?.clusters()?.into_iter().map(|cluster| (names.of(cluster.id), cluster));
        return Ok(Json(Clusters::Details(all.collect())));
    }
    let ids =
        |cluster: ClusterStatus| (names.of(cluster.id), cluster.nodes.iter().map(|one| one.id).collect());
    let mut all: BTreeMap<String, Vec<NodeId>> = others.into_iter().map(ids).collect();
    all.insert(names.of(node.cluster()), node.layout().nodes().keys().copied().collect());
    Ok(Json(Clusters::NodeIds(all)))
}

fn is_replicator(node: &Node) -> bool {
    node.cluster_settings().dialect == Dialect::Replicator
}

/// The regions that stand for the ids of their clusters.
struct ClusterNames(BTreeMap<ClusterId, String>);

impl ClusterNames {
    fn new(node: &Node, others: &[ClusterStatus]) -> Self {
        let mut regions = BTreeMap::new();
        if is_replicator(node) {
            regions.insert(node.cluster(), node.cluster_settings().region.clone());
            regions.extend(others.iter().map(|cluster| (cluster.id, cluster.region.clone())));
        }
        Self(regions)
    }

    /// Only a region with a single cluster can stand for it.
    fn of(&self, cluster: ClusterId) -> String {
        let is_unique = |region: &&String| self.0.values().filter(|other| other == region).count() == 1;
        let region = self.0.get(&cluster).filter(|region| !region.is_empty()).filter(is_unique);
        region.cloned().unwrap_or_else(|| cluster.to_string())
    }
}

/// `host:port` in the notation of libp2p.
fn multiaddress(address: &str) -> String {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    match address.parse() {
        Ok(SocketAddr::V4(address)) => format!("/ip4/{}/tcp/{port}", address.ip()),
        Ok(SocketAddr::V6(address)) => format!("/ip6/{}/tcp/{port}", address.ip()),
        Err(_) => format!("/dns/{host}/tcp/{port}"),
    }
}

fn other_clusters(node: &Node) -> Result<Vec<ClusterStatus>, Failure> {
    check(Right::Observe, None, &[], &[])?;
    // A program may serve these routes on a node without a federation.
    let Ok(federation) = federation_of(node) else { return Ok(Vec::new()) };
    Ok(federation.clusters()?.into_iter().filter(|cluster| !cluster.is_own).collect())
}

/// The members that this node can reach.
///
/// # Operation
/// - Tag: Older routes
/// - 200: A list of name, addr, port and http_port. The name is the id, or in the dialect disperse the name of the node.
pub(super) async fn of_cache(State(node): State<Node>) -> Result<Json<Vec<CacheMember>>, Failure> {
    let dialect = node.cluster_settings().dialect;
    check(Right::Observe, None, &[], &[])?;
    let layout = node.layout();
    let port = |address: &str| address.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let members = layout.nodes().iter().filter(|(id, _)| node.is_connected(**id)).map(|(id, entry)| {
        let (peer, http) = (&entry.addresses.peer, &entry.addresses.http);
        let is_named = dialect == Dialect::Disperse && !entry.addresses.name.is_empty();
        let name = if is_named { entry.addresses.name.clone() } else { id.to_string() };
        CacheMember { addr: peer.clone(), http_port: port(http), name, port: port(peer) }
    });
    Ok(Json(members.collect::<Vec<_>>()))
}
