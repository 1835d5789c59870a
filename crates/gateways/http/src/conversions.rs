//! Routes for the conversion of a bucket: begin, follow, cancel.

use axum::extract::{Path, State};
use axum::response::Json;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use slipring_model::BucketPolicy;
use slipring_model::copies::ON_ALL_NODES;
use slipring_node::accounts::{Right, check};
use slipring_node::{BucketConversions, Internals, Node};
use slipring_ring::{ConversionOutcome, GROWTH_LEVEL};

use super::buckets::{bucket_of, no_such};
use super::failure::Failure;
use super::json::JsonBody;
use super::policy::{self, Splitting};

/// The new policy of a bucket.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewPolicy {
    /// Replaces all fields besides service, ttl_ms, and more than three replicas. `{ enum = ["durable", "cache", "everywhere", "strong"] }`
    #[serde(default)]
    preset: Option<String>,
    /// Fields that differ from the preset, or else from the current policy.
    #[serde(default)]
    policy: serde_json::Map<String, Value>,
}

#[derive(Serialize)]
pub(super) struct ConversionReply {
    /// `{ enum = ["none", "copying", "catching_up", "switching", "done", "cancelled", "failed"] }`
    state: &'static str,
    /// The policy that the bucket gets while the conversion runs, and otherwise its current one.
    policy: BucketPolicy,
    /// Present while the conversion runs.
    progress: Option<CopyProgress>,
    /// Why the conversion waits, or has failed.
    problem: Option<String>,
}

#[derive(Serialize)]
struct CopyProgress {
    /// The share of the ring that is copied. It begins again after the restart of a node.
    percent: u8,
    /// The keys that were copied or found equal.
    keys: u64,
    /// The changed records that the last round has copied again.
    backlog: u64,
    /// The pauses of clients so far.
    fences: u32,
}

/// The running or last conversion of a bucket.
///
/// # Operation
/// - Tag: Buckets
/// - 200: Its state.
/// - 404: No such bucket.
///
/// # Parameters of all methods
/// - Path `bucket`
pub(super) async fn show(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<Json<ConversionReply>, Failure> {
    describe(&node, &name).await.map(Json)
}

/// Begins to convert a bucket to another policy while clients use it. Its name, number and keys stay.
///
/// # Operation
/// - Tag: Buckets
/// - Body [`NewPolicy`]
/// - 200: The conversion runs, or the bucket has this policy.
/// - 400: The policy is invalid.
/// - 404: No such bucket.
/// - 409: Another conversion runs, or this bucket cannot be converted.
/// - 503: A member does not answer.
pub(super) async fn begin(
    State(node): State<Node>,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> Result<Json<ConversionReply>, Failure> {
    let mut asked: NewPolicy = serde_json::from_slice(&body)
        .map_err(|error| Failure::invalid(format!("the body must describe a policy: {error}")))?;
    let layout = node.layout();
    let (bucket, entry) = layout.bucket_named(&name).ok_or_else(|| no_such(&name))?;
    if Splitting::take(&mut asked.policy)?.is_some() {
        return Err(Failure::invalid(
            "shards=auto needs no conversion: a bucket that becomes strong gets it, and `slipring bucket set` gives it to a strong one",
        ));
    }
    let names_shards = asked.policy.contains_key("shards");
    let was_splitting = layout.shard_bytes(bucket).is_some();
    let base = match asked.preset {
        Some(preset) => with_preset(&entry.policy, policy::preset(&preset)?),
        None if asked.policy.is_empty() => {
            return Err(Failure::invalid("name a preset, or fields of the policy"));
        }
        None => entry.policy.clone(),
    };
    let policy = policy::changed(&base, asked.policy)?;
    BucketConversions(&node).begin(bucket, policy.clone()).await?;
    if names_shards {
        // The source keeps its setting, in case the conversion is cancelled. During a held upgrade, only the source can store one.
        let layout = node.layout();
        let conversions = layout.conversions();
        let running = conversions.of_source(bucket).filter(|_| layout.has_used(GROWTH_LEVEL));
        let fixed = running.map_or(conversions.current_id(bucket), |running| running.target);
        let is_strong = layout.buckets().get(&fixed).is_some_and(|entry| entry.policy.is_strong());
        if is_strong && was_splitting || layout.shard_bytes(fixed).is_some() {
            Internals::of(&node).set_shard_bytes(fixed, None, None).await?;
        }
    }
    if policy == entry.policy {
        return Ok(Json(ConversionReply { state: "done", policy, progress: None, problem: None }));
    }
    describe(&node, &name).await.map(Json)
}

/// Cancels the conversion of a bucket, which keeps its policy and its keys.
///
/// # Operation
/// - Tag: Buckets
/// - 200: Cancelled.
/// - 404: No such bucket.
/// - 409: The bucket is not being converted.
pub(super) async fn cancel(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<Json<ConversionReply>, Failure> {
    BucketConversions(&node).cancel(bucket_of(&node, &name)?).await?;
    describe(&node, &name).await.map(Json)
}

/// A preset chooses the kind of a bucket. It must not take away the copies that an operator has added.
fn with_preset(present: &BucketPolicy, mut preset: BucketPolicy) -> BucketPolicy {
    if present.replicas != ON_ALL_NODES && present.replicas > BucketPolicy::durable().replicas {
        preset.replicas = preset.replicas.max(present.replicas);
    }
    if preset.is_strong() {
        preset.together = present.together.clone();
    }
    preset.with_service(&present.service).with_ttl_ms(present.ttl_ms)
}

async fn describe(node: &Node, name: &str) -> Result<ConversionReply, Failure> {
    // The reason for a failure may name a key.
    check(Right::Manage, None, &[], &[])?;
    let layout = node.layout();
    let (bucket, entry) = layout.bucket_named(name).ok_or_else(|| no_such(name))?;
    let Some(running) = layout.conversions().of_source(bucket) else {
        let (state, problem) = match layout.conversions().outcome(bucket) {
            None => ("none", None),
            Some(ConversionOutcome::Done) => ("done", None),
            Some(ConversionOutcome::Cancelled) => ("cancelled", None),
            Some(ConversionOutcome::Failed(reason)) => ("failed", Some(reason.clone())),
        };
        return Ok(ConversionReply { state, policy: entry.policy.clone(), progress: None, problem });
    };
    let copy = BucketConversions(node).progress(running.target).await?;
    let state = match layout.conversion_fence() {
        Some(_) => "switching",
        None if copy.percent == 100 => "catching_up",
        None => "copying",
    };
    let policy = layout.buckets().get(&running.target).unwrap_or(entry).policy.clone();
    let progress = CopyProgress {
        percent: copy.percent,
        keys: copy.keys,
        backlog: copy.backlog,
        fences: running.fences,
    };
    Ok(ConversionReply { state, policy, progress: Some(progress), problem: copy.problem })
}
