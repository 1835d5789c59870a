//! The HTTP routes of a rewind: plan, begin, follow, undo, finish.

use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use slipring_http::{Failure, JsonBody, Routes, erased, grpc, parse_json};
use slipring_node::accounts::{Right, check};
use slipring_node::backup::{RewindEffect, RewoundData};
use slipring_node::{BucketRewinds, Node};
use slipring_ring::RewindStage;

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
const OPENAPI: &str = include_str!("rewinds/openapi.json");

pub(crate) fn routes() -> Routes {
    let http = Router::new()
        .route("/v1/backups/rewind", get(erased(state)).post(erased(begin)))
        .route("/v1/backups/rewind/finish", post(erased(finish)))
        .route("/v1/backups/rewind/undo", post(erased(undo)));
    Routes { http, openapi: OPENAPI, grpc: grpc::Services::default() }
}

/// A moment to return to. `{ required = ["to_ms"], example = { to_ms = 1798554600000, dry_run = true } }`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewRewind {
    /// The moment, in Unix milliseconds.
    to_ms: u64,
    /// The names of the buckets at that moment. Without any: all buckets.
    #[serde(default)]
    buckets: Vec<String>,
    /// Only return the plan.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Serialize)]
struct RewindPlanReply {
    buckets: Vec<PlannedBucket>,
}

#[derive(Serialize)]
struct PlannedBucket {
    /// Its name now. Null if it was deleted.
    name: Option<String>,
    /// Its database number now.
    number: Option<u32>,
    /// Its name afterwards. Null if it is set aside, or stays deleted.
    new_name: Option<String>,
    /// Its database number afterwards.
    new_number: Option<u32>,
    /// `{ enum = ["exact", "older", "emptied", "set_aside", "left_alone"] }`
    effect: &'static str,
    /// With older: it has every write before this Unix millisecond, and none after the moment.
    saved_ms: Option<u64>,
    /// With left_alone: why.
    reason: Option<String>,
    /// Its size limit afterwards, if that changes. The present one could evict the rewound keys, or those of another bucket.
    new_limit: Option<PlannedLimit>,
}

#[derive(Serialize)]
struct PlannedLimit {
    /// Null if it has no limit.
    max_bytes: Option<u64>,
    /// The keys that it evicts, such as allkeys-lru.
    eviction: &'static str,
    /// Whether it shares the limit with the other buckets that have limit_scope=shared.
    is_shared: bool,
}

#[derive(Serialize)]
struct RewindState {
    /// `{ enum = ["none", "filling", "switched", "undone", "failed"] }`
    state: &'static str,
    /// The moment, in Unix milliseconds.
    to_ms: Option<u64>,
    /// The chosen names. Without any: all buckets.
    buckets: Vec<String>,
    /// The names that the buckets had which are set aside. Finishing deletes those.
    set_aside: Vec<String>,
    /// The database numbers that they had, in the same order.
    set_aside_numbers: Vec<u32>,
    /// The restored share, from 0 to 1.
    done: f64,
    /// Why the rewind waits, or has failed.
    problem: Option<String>,
}

/// The rewind that has not been finished, or the failure of the last one.
///
/// # Operation
/// - 200: Its state.
async fn state(State(node): State<Node>) -> Result<Json<RewindState>, Failure> {
    check(Right::Observe, None, &[], &[])?;
    Ok(described(&node))
}

/// Return buckets to a moment, from the target of the schedule. Clients use the present data until the switch.
///
/// # Operation
/// - Body [`NewRewind`]
/// - 200: The plan. Without dry_run, the rewind has begun.
/// - 400: The moment is in the future.
/// - 409: No backup has the moment, or another rewind has not been finished.
async fn begin(State(node): State<Node>, JsonBody(body): JsonBody) -> Result<Json<RewindPlanReply>, Failure> {
    check(Right::Govern, None, &[], &[])?;
    let NewRewind { to_ms, buckets, dry_run } =
        parse_json(&body).map_err(|error| Failure::invalid(format!("the rewind is invalid: {error}")))?;
    let preview = BucketRewinds(&node).preview(to_ms, buckets).await?;
    if !dry_run {
        BucketRewinds(&node).begin(preview.plan).await?;
    }
    Ok(Json(RewindPlanReply { buckets: preview.buckets.into_iter().map(planned).collect() }))
}

/// Delete the buckets that a rewind has set aside. It cannot be undone afterwards.
///
/// # Operation
/// - 200: The state.
/// - 409: There is no rewind, or it has not switched yet.
async fn finish(State(node): State<Node>, _: JsonBody) -> Result<Json<RewindState>, Failure> {
    BucketRewinds(&node).finish().await?;
    Ok(described(&node))
}

/// Bring the replaced buckets back, or cancel a rewind that has not switched.
///
/// # Operation
/// - 200: The state.
/// - 409: There is no rewind.
async fn undo(State(node): State<Node>, _: JsonBody) -> Result<Json<RewindState>, Failure> {
    BucketRewinds(&node).undo().await?;
    Ok(described(&node))
}

fn planned(RewindEffect { now, then, data, size_limit }: RewindEffect) -> PlannedBucket {
    let (effect, saved_ms, reason) = match data {
        RewoundData::Exact => ("exact", None, None),
        RewoundData::Older { saved_ms } => ("older", Some(saved_ms), None),
        RewoundData::Emptied => ("emptied", None, None),
        RewoundData::SetAside => ("set_aside", None, None),
        RewoundData::LeftAlone { reason } => ("left_alone", None, Some(reason)),
    };
    let (name, number) = now.map(|label| (label.name.to_string(), label.number)).unzip();
    let (new_name, new_number) = then.map(|label| (label.name.to_string(), label.number)).unzip();
    let new_limit = size_limit.map(|limit| PlannedLimit {
        max_bytes: limit.max_bytes.map(u64::from),
        eviction: limit.eviction.name(),
        is_shared: limit.is_shared_with(limit),
    });
    PlannedBucket { name, number, new_name, new_number, effect, saved_ms, reason, new_limit }
}

fn described(node: &Node) -> Json<RewindState> {
    let layout = node.layout();
    let Some(rewind) = &layout.rewinds().running else {
        let problem = layout.rewinds().failure.clone();
        let state = if problem.is_some() { "failed" } else { "none" };
        return Json(RewindState {
            state,
            to_ms: None,
            buckets: Vec::new(),
            set_aside: Vec::new(),
            set_aside_numbers: Vec::new(),
            done: 0.0,
            problem,
        });
    };
    let restores = rewind.next.keys().filter_map(|bucket| layout.backups().restores.get(bucket));
    let shares: Vec<f64> =
        restores.map(|restoring| restoring.next.map_or(1.0, |next| next as f64 / u64::MAX as f64)).collect();
    let hidden = rewind.next.values().flatten().filter(|_| rewind.stage != RewindStage::Filling);
    Json(RewindState {
        set_aside: hidden.clone().map(|label| label.name.to_string()).collect(),
        set_aside_numbers: hidden.map(|label| label.number).collect(),
        state: match rewind.stage {
            RewindStage::Filling => "filling",
            RewindStage::Switched => "switched",
            RewindStage::Undone => "undone",
        },
        to_ms: Some(rewind.to_ms),
        buckets: rewind.chosen.clone(),
        done: if shares.is_empty() { 1.0 } else { shares.iter().sum::<f64>() / shares.len() as f64 },
        problem: rewind.problem.clone(),
    })
}
