//! Routes for the layout: show it; plan, commit and revert changes. A change concerns roles of nodes, copies of
//! buckets, or a split of all partitions.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use serde::{Deserialize, Serialize};
use slipring_model::{NodeId, PartitionId, copies};
use slipring_node::{Force, Node, Proposal};
use slipring_ring::{Change, Changes, Command, Layout, NodeChange, NodeState, NotOneMember, Replica, Spread};

use super::buckets::no_such;
use super::failure::Failure;
use super::json::JsonBody;

/// The request for changes of the layout.
///
/// Component: `Changes`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeRequest {
    #[serde(default)]
    changes: Vec<NodeRequest>,
    /// The new number of partitions: twice the current number. The current number changes nothing. Excludes all other
    /// changes. `{ minimum = 2, maximum = 16_384 }`
    #[serde(default)]
    partitions: Option<u32>,
    #[serde(default)]
    buckets: Vec<BucketRequest>,
    /// Refuse the change if the layout has another epoch.
    #[serde(default)]
    epoch: Option<u64>,
    /// Make the change even if copies would be missing, or acknowledged writes might be lost.
    #[serde(default)]
    force: bool,
}

/// The changes of one node.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeRequest {
    /// The node's name, the beginning of its id, or one of its addresses. Must be the whole id to give up a live node
    /// by force.
    node: String,
    /// `{ minimum = 1, maximum = 1_000_000 }`
    #[serde(default)]
    weight: Option<u32>,
    #[serde(default)]
    zone: Option<String>,
    #[serde(default)]
    state: Option<NodeState>,
    /// A dead node, named in the same way. This node takes over its zone, its weight and its partitions, and the dead
    /// node counts as lost. Excludes other changes of the two nodes.
    #[serde(default)]
    replaces: Option<String>,
}

/// The new number of copies of one bucket.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BucketRequest {
    /// The name of the bucket.
    bucket: String,
    /// The new number of copies of each key, or "all" for a copy on each node. `{ minimum = 1, maximum = 7 }`
    #[serde(with = "copies")]
    replicas: u8,
}

/// The progress of rebalancing.
#[derive(Serialize)]
pub(super) struct Progress {
    epoch: u64,
    /// The partitions that are moving.
    moving: usize,
    partitions: u16,
    /// The partitions that lack copies.
    under_replicated: usize,
}

#[derive(Serialize)]
pub(super) struct PartitionTable {
    epoch: u64,
    nodes: Vec<NodeId>,
    partitions: Vec<PartitionHolders>,
}

#[derive(Serialize)]
struct PartitionHolders {
    next: Option<Vec<usize>>,
    replicas: Vec<usize>,
}

/// The layout document: the nodes that hold each partition.
///
/// # Operation
/// - Tag: Layout
/// - 200 `application/json`: The layout.
pub(super) async fn show(State(node): State<Node>) -> Result<impl IntoResponse, Failure> {
    // With many partitions this takes long, so it must not block the threads that serve clients.
    let layout = node.layout();
    let written = tokio::task::spawn_blocking(move || serde_json::to_vec(&layout.for_clients())).await;
    let body = written.ok().and_then(Result::ok).ok_or_else(|| {
        Failure::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            "the layout cannot be encoded as JSON; please report this bug",
        )
    })?;
    Ok(([("content-type", "application/json")], body))
}

/// Previews changes: the partitions and bytes that would move, and the failures that the new layout would survive.
/// Changes nothing.
///
/// # Operation
/// - Tag: Layout
/// - Body [`ChangeRequest`]
/// - 200: The plan.
/// - 404: No such node or bucket.
/// - 409: The changes would be refused; the message gives the reason.
pub(super) async fn plan(
    State(node): State<Node>,
    JsonBody(body): JsonBody,
) -> Result<Json<Proposal>, Failure> {
    let (changes, request) = changes(&node.layout(), &body)?;
    Ok(Json(match request.partitions {
        Some(partitions) => node.plan_split(partitions)?,
        None => node.plan(&changes).await?,
    }))
}

/// Changes weights, zones or states of nodes, and copies of buckets: data begins to move. Or splits every partition: no
/// data moves.
///
/// # Operation
/// - Tag: Layout
/// - Body [`ChangeRequest`]
/// - 200: Committed: the epoch, and the number of moving partitions.
/// - 404: No such node or bucket.
/// - 409: Refused, planned for another epoch, or needs force; the message gives the reason.
/// - 503: The layout group has no majority.
pub(super) async fn commit(
    State(node): State<Node>,
    JsonBody(body): JsonBody,
) -> Result<Json<Progress>, Failure> {
    let (changes, request) = changes(&node.layout(), &body)?;
    match request.partitions {
        Some(partitions) => node.split(partitions, request.epoch).await?,
        None => node.change(changes, request.epoch, force(&node.layout(), &request)).await?,
    };
    Ok(Json(progress(&node.layout())))
}

/// Reverts the changes that caused the current moves.
///
/// # Operation
/// - Tag: Layout
/// - 200: The epoch, and the number of moving partitions.
pub(super) async fn revert(State(node): State<Node>, _: JsonBody) -> Result<Json<Progress>, Failure> {
    node.propose(Command::Revert).await?;
    Ok(Json(progress(&node.layout())))
}

/// The number of partitions that move, and of those that lack copies.
///
/// # Operation
/// - Tag: Layout
/// - 200: epoch, partitions, moving, under_replicated.
pub(super) async fn moves(State(node): State<Node>) -> Json<Progress> {
    Json(progress(&node.layout()))
}

/// The nodes that hold each partition of a bucket.
///
/// A node is its index in the list of nodes, which keeps the response small.
///
/// # Operation
/// - Tag: Layout
/// - 200: epoch, nodes and partitions. Each partition has replicas in preference order, and next, which is null unless
///   it moves. Both are indexes into nodes.
/// - 404: No such bucket.
///
/// # Parameters of all methods
/// - Path `bucket`: `{ example = "default" }`
pub(super) async fn partitions(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<Json<PartitionTable>, Failure> {
    let layout = node.layout();
    let (bucket, _) = layout.bucket_named(&name).ok_or_else(|| no_such(&name))?;
    let nodes: Vec<NodeId> = layout.nodes().keys().copied().collect();
    let indexes = |replicas: &[Replica]| -> Vec<usize> {
        replicas.iter().filter_map(|replica| nodes.binary_search(&replica.node).ok()).collect()
    };
    let described = |partition| {
        let holders = layout.holders(bucket, PartitionId(partition));
        let next = holders.and_then(|holders| holders.next.as_ref()).map(|next| indexes(&next.replicas));
        PartitionHolders { replicas: indexes(holders.map_or(&[], |holders| &holders.replicas)), next }
    };
    let partitions = (0..layout.partition_count()).map(described).collect();
    Ok(Json(PartitionTable { epoch: layout.epoch(), nodes, partitions }))
}

pub(super) fn progress(layout: &Layout) -> Progress {
    Progress {
        epoch: layout.epoch(),
        partitions: layout.partition_count(),
        moving: layout.moves().count(),
        under_replicated: layout.under_replicated(),
    }
}

fn changes(layout: &Layout, body: &[u8]) -> Result<(Changes, ChangeRequest), Failure> {
    let request: ChangeRequest = serde_json::from_slice(body)
        .map_err(|error| Failure::invalid(format!("the body must list changes of the layout: {error}")))?;
    if request.partitions.is_some() && !(request.changes.is_empty() && request.buckets.is_empty()) {
        let message = "a split of partitions excludes other changes; request those before or after it";
        return Err(Failure::invalid(message.to_owned()));
    }
    let mut changes = Changes::default();
    for wanted in &request.changes {
        let node = find(layout, &wanted.node)?;
        let asked = [
            wanted.weight.map(NodeChange::Weight),
            wanted.zone.clone().map(NodeChange::Zone),
            wanted.state.map(NodeChange::State),
            wanted.replaces.as_ref().map(|dead| replaced(layout, dead)).transpose()?,
        ];
        changes.nodes.extend(asked.into_iter().flatten().map(|change| Change { node, change }));
    }
    for wanted in &request.buckets {
        let (bucket, _) = layout.bucket_named(&wanted.bucket).ok_or_else(|| no_such(&wanted.bucket))?;
        changes.spreads.push(Spread { bucket, replicas: wanted.replicas });
    }
    Ok((changes, request))
}

/// Whether to make the change despite an objection, and the nodes that are named by their whole ids.
fn force(layout: &Layout, request: &ChangeRequest) -> Force {
    if !request.force {
        return Force::Off;
    }
    let names =
        request.changes.iter().flat_map(|wanted| [Some(&wanted.node), wanted.replaces.as_ref()]).flatten();
    let whole = names.filter_map(|name| layout.nodes().keys().find(|id| id.to_string() == *name).copied());
    Force::On { named: whole.collect() }
}

/// The replacement of a dead node. A node that is already lost cannot be replaced: other nodes rebuild its copies.
fn replaced(layout: &Layout, name: &str) -> Result<NodeChange, Failure> {
    let dead = find(layout, name)?;
    if layout.nodes().get(&dead).is_some_and(|entry| entry.role.state == NodeState::Lost) {
        let message = format!(
            "node {} is already lost, and other nodes rebuild its copies; to give a spare node its own share, run `slipring restore`",
            dead.short()
        );
        return Err(Failure::new(StatusCode::CONFLICT, "conflict", message));
    }
    Ok(NodeChange::Replaces(dead))
}

/// The member with this name.
fn find(layout: &Layout, name: &str) -> Result<NodeId, Failure> {
    layout.member_called(name).map_err(|error| match error {
        NotOneMember::Unknown(_) => Failure::not_found(error.to_string()),
        NotOneMember::Several(_) => Failure::invalid(error.to_string()),
    })
}
