//! Routes for the layout: show it; plan, commit and revert changes. A change concerns roles of nodes, copies of
//! buckets, or a split of all partitions.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use serde::Deserialize;
use serde_json::{Value, json};
use slipring_model::{NodeId, PartitionId, copies};
use slipring_node::{Force, Node};
use slipring_ring::{Change, Changes, Command, Layout, NodeChange, NodeState, NotOneMember, Replica, Spread};

use super::buckets::no_such;
use super::failure::Failure;
use super::json::JsonBody;

/// The request for changes of the layout.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeRequest {
    #[serde(default)]
    changes: Vec<NodeRequest>,
    /// The new number of partitions. Excludes every other change.
    #[serde(default)]
    partitions: Option<u32>,
    #[serde(default)]
    buckets: Vec<BucketRequest>,
    #[serde(default)]
    epoch: Option<u64>,
    /// Whether to make the change even if copies would be missing, or acknowledged writes might be lost.
    #[serde(default)]
    force: bool,
}

/// The changes of one node.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeRequest {
    /// The node's name, the beginning of its id, or one of its addresses. Must be the whole id to give up a live node by force.
    node: String,
    #[serde(default)]
    weight: Option<u32>,
    #[serde(default)]
    zone: Option<String>,
    #[serde(default)]
    state: Option<NodeState>,
    /// The dead node that this one replaces, named in the same way.
    #[serde(default)]
    replaces: Option<String>,
}

/// The new number of copies of one bucket.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BucketRequest {
    bucket: String,
    #[serde(with = "copies")]
    replicas: u8,
}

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

pub(super) async fn plan(
    State(node): State<Node>,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, Failure> {
    let (changes, request) = changes(&node.layout(), &body)?;
    Ok(Json(match request.partitions {
        Some(partitions) => node.plan_split(partitions)?,
        None => node.plan(&changes).await?,
    }))
}

pub(super) async fn commit(
    State(node): State<Node>,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, Failure> {
    let (changes, request) = changes(&node.layout(), &body)?;
    match request.partitions {
        Some(partitions) => node.split(partitions, request.epoch).await?,
        None => node.change(changes, request.epoch, force(&node.layout(), &request)).await?,
    };
    Ok(Json(progress(&node.layout())))
}

pub(super) async fn revert(State(node): State<Node>, _: JsonBody) -> Result<impl IntoResponse, Failure> {
    node.propose(Command::Revert).await?;
    Ok(Json(progress(&node.layout())))
}

pub(super) async fn moves(State(node): State<Node>) -> impl IntoResponse {
    Json(progress(&node.layout()))
}

/// The holders of each partition of a bucket. A node is its index in the list of nodes, which keeps the response small.
pub(super) async fn partitions(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<impl IntoResponse, Failure> {
    let layout = node.layout();
    let (bucket, _) = layout.bucket_named(&name).ok_or_else(|| no_such(&name))?;
    let nodes: Vec<&NodeId> = layout.nodes().keys().collect();
    let indexes = |replicas: &[Replica]| -> Vec<usize> {
        replicas.iter().filter_map(|replica| nodes.binary_search(&&replica.node).ok()).collect()
    };
    let described = |partition| {
        let holders = layout.holders(bucket, PartitionId(partition));
        let next = holders.and_then(|holders| holders.next.as_ref()).map(|next| indexes(&next.replicas));
        json!({ "replicas": indexes(holders.map_or(&[], |holders| &holders.replicas)), "next": next })
    };
    let partitions: Vec<Value> = (0..layout.partition_count()).map(described).collect();
    Ok(Json(json!({ "epoch": layout.epoch(), "nodes": nodes, "partitions": partitions })))
}

pub(super) fn progress(layout: &Layout) -> Value {
    json!({
        "epoch": layout.epoch(),
        "partitions": layout.partition_count(),
        "moving": layout.moves().count(),
        "under_replicated": layout.under_replicated(),
    })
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
