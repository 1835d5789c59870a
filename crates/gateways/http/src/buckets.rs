//! Routes for buckets: list, create, change, rename, delete.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use slipring_model::{BucketId, BucketName, BucketPolicy};
use slipring_node::accounts::{Right, check};
use slipring_node::{BucketLabels, Force, Internals, Node};
use slipring_ring::{BucketEntry, Changes, Command, Layout, Spread};

use super::failure::Failure;
use super::findings::note_bucket;
use super::json::JsonBody;
use super::layout::{Progress, progress};
use super::policy::{self, ChosenGrowth, Splitting};
use super::write_scope;

/// The request for a new bucket: a preset, and the fields of the policy that differ from it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Creation {
    /// `{ pattern = "^[a-z0-9_-]{1,64}$" }`
    name: String,
    /// By default strong, or durable if a field or the service needs quorums. `{ enum = ["durable", "cache", "everywhere", "strong"] }`
    #[serde(default)]
    preset: Option<String>,
    /// The argument of `SELECT` on the Redis port. By default, it exceeds all earlier numbers.
    #[serde(default)]
    number: Option<u32>,
    /// Fields that differ from the preset: service (an application that the node runs), replicas, read_acks,
    /// write_acks, on_conflict, engine, durability, ttl_ms, on_full (refuse or evict), max_bytes, consistency, shards,
    /// scope, quorum, reads, eviction, limit_scope. A strong bucket evicts at max_bytes by the Redis policy in eviction, such as
    /// allkeys-lru. With quorum = sloppy, other nodes stand in for absent replicas. With reads = lease, the leaders of a
    /// strong bucket answer reads without a round trip.
    /// With on_conflict = merge, the service resolves concurrent writes. All clusters of a federation have a
    /// global bucket. A strong bucket is linearizable; a transaction may span its
    /// shards. With shards = auto, which is the default, it begins with one and splits as it grows. Responses have consistency, shards and scope only for strong or global buckets.
    /// `{ properties = { on_conflict.enum = ["latest", "siblings", "merge"], scope.enum = ["local", "global"],
    /// quorum.enum = ["strict", "sloppy"], reads.enum = ["quorum", "lease"], limit_scope.enum = ["bucket", "shared"],
    /// consistency.enum = ["quorum", "strong"], shards.enum = [1, 2, 4, 8, 16, 32, 64, "auto"] } }`
    #[serde(default)]
    policy: serde_json::Map<String, Value>,
}

/// The request for a change of a bucket. `{ properties = { max_bytes = { type = ["integer", "string", "null"],
/// description = "The memory of a cache on each node, or the size of a strong bucket, such as \"1GB\". Null lifts the limit" }, replicas = {
/// type = ["integer", "string"], minimum = 1, maximum = 7, description = "A number, or \"all\" for a copy on each node"
/// }, reads = { enum = ["quorum", "lease"], description = "How a strong bucket confirms its reads" }, eviction = {
/// type = "string", description = "The keys that a strong bucket evicts, such as allkeys-lru" }, limit_scope = {
/// enum = ["bucket", "shared"], description = "Whether strong buckets with the same limit share it" }, shards = {
/// type = ["integer", "string"], description = "\"auto\" lets the shards of a strong bucket split, and their present number ends that" },
/// shard_bytes = { type = ["integer", "string"], description = "The size above which they split, by default \"1GiB\"" } } }`
#[derive(Deserialize)]
struct Modification {
    /// Reject the change if the layout has another epoch.
    #[serde(default)]
    epoch: Option<u64>,
    /// Whether to make the change despite an objection.
    #[serde(default)]
    force: bool,
    /// The new fields of the policy.
    #[serde(flatten)]
    policy: serde_json::Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Renaming {
    /// The new name. `{ pattern = "^[a-z0-9_-]{1,64}$" }`
    name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Reservation {
    /// The number of reserved databases. It never falls. `{ maximum = 128 }`
    databases: u32,
}

#[derive(Serialize)]
pub(super) struct RenamedBucket {
    #[serde(flatten)]
    bucket: BucketReply,
    /// The users whose rules or tokens contain the old name. Those no longer apply to this bucket.
    users_of_old_name: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct BucketList {
    /// The number of reserved Redis databases, if any. Each gets a bucket at its first use.
    #[serde(skip_serializing_if = "Option::is_none")]
    databases: Option<u32>,
    buckets: Vec<BucketReply>,
}

#[derive(Serialize)]
pub(super) struct BucketReply {
    name: String,
    /// The argument of `SELECT` on the Redis port.
    number: u32,
    /// Its id in the layout and in logs, if that is not its number.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u32>,
    policy: BucketPolicy,
    /// Present with shards = auto: the size above which its shards split. The policy has their present number.
    #[serde(skip_serializing_if = "Option::is_none")]
    shard_bytes: Option<u64>,
}

#[derive(Serialize)]
pub(super) struct CreatedBucket {
    name: BucketName,
    /// `None` if this node does not know the bucket yet.
    number: Option<u32>,
    policy: BucketPolicy,
}

#[derive(Serialize)]
pub(super) struct ChangedBucket {
    #[serde(flatten)]
    bucket: BucketReply,
    #[serde(flatten)]
    progress: Progress,
}

/// Every bucket and its policy.
///
/// # Operation
/// - Tag: Buckets
/// - 200: The buckets.
pub(super) async fn list(State(node): State<Node>) -> Json<BucketList> {
    let layout = node.layout();
    let buckets = layout.visible_buckets().map(|(id, entry)| describe(&layout, *id, entry));
    let databases = Some(layout.databases().count()).filter(|count| *count > 0);
    Json(BucketList { databases, buckets: buckets.collect() })
}

/// One bucket.
///
/// # Operation
/// - Tag: Buckets
/// - 200: The bucket.
/// - 404: No such bucket.
///
/// # Parameters of all methods
/// - Path `bucket`
pub(super) async fn show(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<Json<BucketReply>, Failure> {
    let layout = node.layout();
    let (id, entry) = layout.bucket_named(&name).ok_or_else(|| no_such(&name))?;
    Ok(Json(describe(&layout, id, entry)))
}

/// Creates a bucket.
///
/// # Operation
/// - Tag: Buckets
/// - Body [`Creation`]
/// - 201: The bucket exists.
/// - 400: The policy is invalid.
/// - 409: A bucket with this name has another policy or number, or the number is not available.
pub(super) async fn create(
    State(node): State<Node>,
    JsonBody(body): JsonBody,
) -> Result<(StatusCode, Json<CreatedBucket>), Failure> {
    let mut creation: Creation = serde_json::from_slice(&body)
        .map_err(|error| Failure::invalid(format!("the body must describe a bucket: {error}")))?;
    let name: BucketName =
        creation.name.parse().map_err(|error| Failure::invalid(format!("name: {error}")))?;
    let splitting = Splitting::take(&mut creation.policy)?;
    let names_shards = creation.policy.contains_key("shards");
    // A wrong number of shards is then no error of a quorum bucket.
    let preset = creation.preset.as_deref().or(names_shards.then_some("strong"));
    let preset = preset.map(policy::preset).transpose()?;
    let with_fields = |preset| policy::changed(&preset, creation.policy.clone());
    let policy = Internals::of(&node).policy_for_creation(&creation.name, preset, &with_fields)?;
    let growth = match splitting {
        Some(splitting) => Some(splitting.for_creation(&policy, names_shards)?),
        None => names_shards.then_some(ChosenGrowth::Fixed),
    };
    let growth =
        growth.map(|growth| growth.unless_present(&node.layout(), &creation.name)).transpose()?.flatten();
    if let Some(number) = creation.number {
        BucketLabels(&node).create(name.clone(), policy.clone(), number).await?;
    } else {
        node.propose(Command::CreateBucket { name: name.clone(), policy: policy.clone() }).await?;
    }
    if let Some(growth) = growth {
        growth.apply(&node, bucket_of(&node, &creation.name)?).await?;
    }
    let layout = node.layout();
    let number = layout.bucket_named(&creation.name).map(|(id, _)| layout.databases().number_of(id));
    Ok((StatusCode::CREATED, Json(CreatedBucket { name, number, policy })))
}

/// Changes the number of copies of a bucket, so that data begins to move, the memory of a cache, or the reads or the size limit of a strong bucket.
///
/// # Operation
/// - Tag: Buckets
/// - Body [`Modification`]
/// - 200: Committed: the bucket, the epoch, and the number of moving partitions.
/// - 400: The number is invalid, or the field cannot change.
/// - 404: No such bucket.
/// - 409: Refused, planned for another epoch, or needs force; the message gives the reason.
/// - 503: The layout group has no majority.
pub(super) async fn change(
    State(node): State<Node>,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> Result<Json<ChangedBucket>, Failure> {
    let modification: Modification = serde_json::from_slice(&body).map_err(|error| {
        Failure::invalid(format!("the body must describe a change of the bucket: {error}"))
    })?;
    let name = name_of_database(&node, &name).await?.unwrap_or(name);
    let layout = node.layout();
    let (bucket, entry) = layout.bucket_named(&name).ok_or_else(|| no_such(&name))?;
    let Modification { epoch, force: is_forced, policy: mut fields } = modification;
    let splitting = Splitting::take(&mut fields)?;
    let present = layout.shard_bytes(bucket);
    if splitting.is_some() || present.is_some() && fields.contains_key("shards") {
        check_consistency(&entry.policy, &fields)?;
        // The present number ends the splitting.
        let is_fixed = fields.remove("shards").is_some();
        if !fields.is_empty() || is_fixed && splitting.is_some() {
            return Err(Failure::invalid(
                "change the shards and the other fields one after the other; nothing was changed",
            ));
        }
        let shard_bytes =
            splitting.map(|splitting| splitting.shard_bytes(&entry.policy, present)).transpose()?;
        Internals::of(&node).set_shard_bytes(bucket, shard_bytes, epoch).await?;
        return changed(&node, &name);
    }
    let (has_copies, is_empty) = (fields.contains_key("replicas"), fields.is_empty());
    check_consistency(&entry.policy, &fields)?;
    let policy = policy::changed(&entry.policy, fields)?;
    let before = &entry.policy;
    let replicas = policy.replicas;
    let max_bytes = policy.max_bytes;
    let reads = policy.reads;
    let limit = policy.size_limit();
    let with_limit = before.clone().with_size_limit(limit).with_max_bytes(max_bytes);
    if is_empty || policy != (BucketPolicy { replicas, reads, ..with_limit.clone() }) {
        return Err(Failure::invalid(
            "only replicas and max_bytes can change, and the reads, eviction and limit_scope of a strong bucket; for another policy, run `slipring bucket convert` or create another bucket; nothing was changed",
        ));
    }
    if limit != entry.policy.size_limit() {
        if policy != with_limit {
            return Err(Failure::invalid(
                "change the size limit and the other fields one after the other; nothing was changed",
            ));
        }
        Internals::of(&node).set_size_limit(bucket, limit, epoch).await?;
    } else if reads != before.reads {
        if replicas != entry.policy.replicas {
            return Err(Failure::invalid(
                "change replicas and reads one after the other; nothing was changed",
            ));
        }
        Internals::of(&node).set_reads(bucket, reads, epoch).await?;
    } else if max_bytes == before.max_bytes {
        if has_copies {
            let spreads = vec![Spread { bucket, replicas }];
            node.change(Changes { nodes: Vec::new(), spreads }, epoch, force(is_forced)).await?;
        }
    } else if replicas == entry.policy.replicas {
        node.propose(Command::ResizeCache { bucket, max_bytes, expected_epoch: epoch }).await?;
    } else {
        // Otherwise one change could be refused after the other one has taken effect.
        return Err(Failure::invalid(
            "change replicas and max_bytes one after the other; nothing was changed",
        ));
    }
    changed(&node, &name)
}

/// The name of a bucket, if `word` is its database number and the name of no other. Creates the bucket of a reserved database.
async fn name_of_database(node: &Node, word: &str) -> Result<Option<String>, Failure> {
    let Some(number) = word.parse::<u32>().ok().filter(|_| node.bucket_named(word).is_none()) else {
        return Ok(None);
    };
    if number < node.layout().databases().count() {
        check(Right::Manage, None, &[], &[])?;
        BucketLabels(node).open(number).await?;
    }
    let layout = node.layout();
    let entry = layout.bucket_of_database(number).and_then(|bucket| layout.buckets().get(&bucket));
    Ok(entry.map(|entry| entry.name.to_string()))
}

fn changed(node: &Node, name: &str) -> Result<Json<ChangedBucket>, Failure> {
    let layout = node.layout();
    let (id, entry) = layout.bucket_named(name).ok_or_else(|| no_such(name))?;
    Ok(Json(ChangedBucket { bucket: describe(&layout, id, entry), progress: progress(&layout) }))
}

/// Renames a bucket. Its data and its number stay, and the rules of users do not change.
///
/// # Operation
/// - Tag: Buckets
/// - Path `bucket`
/// - Body [`Renaming`]
/// - 200: The bucket has the new name.
/// - 400: The name is invalid.
/// - 404: No such bucket.
/// - 409: The name is taken, or this bucket must keep its name.
pub(super) async fn rename(
    State(node): State<Node>,
    Path(old): Path<String>,
    JsonBody(body): JsonBody,
) -> Result<Json<RenamedBucket>, Failure> {
    let renaming: Renaming = serde_json::from_slice(&body)
        .map_err(|error| Failure::invalid(format!("the body must contain the new name: {error}")))?;
    let name = renaming.name.parse().map_err(|error| Failure::invalid(format!("name: {error}")))?;
    let id = bucket_of(&node, &old)?;
    BucketLabels(&node).rename(id, name).await?;
    let layout = node.layout();
    let entry = layout.buckets().get(&id).ok_or_else(|| no_such(&renaming.name))?;
    let rule = format!("bucket={old}");
    let users = layout.users().iter().filter(|(_, rules)| {
        old != renaming.name && rules.split([' ', ',', '(', ')']).any(|word| word == rule)
    });
    let users_of_old_name = users.map(|(user, _)| user.clone()).collect();
    Ok(Json(RenamedBucket { bucket: describe(&layout, id, entry), users_of_old_name }))
}

/// Reserves the Redis databases below a number, so that each gets a bucket like default at its first use. Every bucket keeps its number.
///
/// # Operation
/// - Tag: Buckets
/// - Body [`Reservation`]
/// - 200: The buckets.
/// - 409: The number is too high.
/// - 503: The layout group has no majority.
pub(super) async fn reserve(
    State(node): State<Node>,
    JsonBody(body): JsonBody,
) -> Result<Json<BucketList>, Failure> {
    let reservation: Reservation = serde_json::from_slice(&body).map_err(|error| {
        Failure::invalid(format!("the body must contain the number of databases: {error}"))
    })?;
    BucketLabels(&node).reserve(reservation.databases).await?;
    Ok(list(State(node)).await)
}

/// Deletes a bucket and all its data.
///
/// # Operation
/// - Tag: Buckets
/// - 204: Deleted.
/// - 404: No such bucket.
pub(super) async fn delete(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<impl IntoResponse, Failure> {
    node.bucket_named(&name).ok_or_else(|| no_such(&name))?;
    let name: BucketName = name.parse().map_err(|error| Failure::invalid(format!("name: {error}")))?;
    node.propose(Command::DeleteBucket { name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The bucket with this name.
///
/// # Errors
/// If there is none, or if the request writes, and its connection may not write to this bucket.
pub fn bucket_of(node: &Node, name: &str) -> Result<BucketId, Failure> {
    let bucket = node.bucket_named(name).ok_or_else(|| no_such(name))?;
    note_bucket(bucket);
    if write_scope::excludes(node, bucket) { Err(Failure::invalid(write_scope::REFUSAL)) } else { Ok(bucket) }
}

pub(super) fn no_such(name: &str) -> Failure {
    let advice = if name.parse::<u32>().is_ok() {
        "if that is the number of a database, use its name, which `slipring bucket list` shows"
    } else {
        "create it with POST /v1/buckets or `slipring bucket create`"
    };
    Failure::not_found(format!("there is no bucket \"{name}\"; {advice}"))
}

/// Refuses another consistency or number of shards. The check of the whole policy would blame other fields for it.
fn check_consistency(policy: &BucketPolicy, fields: &serde_json::Map<String, Value>) -> Result<(), Failure> {
    let consistency = if policy.is_strong() { "strong" } else { "quorum" };
    if fields.contains_key("together") {
        return Err(Failure::invalid(
            "together moves keys, so it changes with `slipring bucket convert NAME --set together=PATTERNS`; nothing was changed",
        ));
    }
    for (name, own) in
        [("consistency", consistency.to_owned()), ("shards", Value::from(policy.shards).to_string())]
    {
        let text = |value: &Value| {
            value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_lowercase())
        };
        if fields.get(name).is_some_and(|value| text(value) != own) {
            return Err(Failure::invalid(format!(
                "{name} changes only with `slipring bucket convert`; nothing was changed"
            )));
        }
    }
    Ok(())
}

/// Whether to make the change despite an objection. A change of a bucket removes no node, so none is named.
fn force(is_forced: bool) -> Force {
    if is_forced { Force::On { named: Vec::new() } } else { Force::Off }
}

fn describe(layout: &Layout, bucket: BucketId, entry: &BucketEntry) -> BucketReply {
    let number = layout.databases().number_of(bucket);
    let id = (bucket.0 != number).then_some(bucket.0);
    BucketReply {
        name: entry.name.to_string(),
        number,
        id,
        policy: entry.policy.clone(),
        shard_bytes: layout.shard_bytes(bucket),
    }
}
