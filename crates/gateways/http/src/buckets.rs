//! Routes for buckets: list, create, change, delete.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use serde::Deserialize;
use serde_json::{Value, json};
use slipring_model::{BucketId, BucketName, BucketPolicy};
use slipring_node::{Force, Node};
use slipring_ring::{Changes, Command, Spread};

use super::failure::Failure;
use super::json::JsonBody;
use super::layout::progress;
use super::policy;

/// The request for a new bucket: a preset, and the fields of the policy that differ from it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Creation {
    name: String,
    #[serde(default)]
    preset: Option<String>,
    #[serde(default)]
    policy: serde_json::Map<String, Value>,
}

/// The request for a change of a bucket.
#[derive(Deserialize)]
struct Modification {
    /// The epoch of the layout that this was planned for.
    #[serde(default)]
    epoch: Option<u64>,
    /// Whether to make the change despite an objection.
    #[serde(default)]
    force: bool,
    /// The new fields of the policy.
    #[serde(flatten)]
    policy: serde_json::Map<String, Value>,
}

pub(super) async fn list(State(node): State<Node>) -> impl IntoResponse {
    let layout = node.layout();
    let buckets =
        layout.buckets().iter().map(|(id, entry)| describe(id.0, &entry.name.to_string(), &entry.policy));
    Json(json!({ "buckets": buckets.collect::<Vec<_>>() }))
}

pub(super) async fn show(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<impl IntoResponse, Failure> {
    let layout = node.layout();
    let (id, entry) = layout.bucket_named(&name).ok_or_else(|| no_such(&name))?;
    Ok(Json(describe(id.0, &name, &entry.policy)))
}

pub(super) async fn create(
    State(node): State<Node>,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, Failure> {
    let creation: Creation = serde_json::from_slice(&body)
        .map_err(|error| Failure::invalid(format!("the body must describe a bucket: {error}")))?;
    let name: BucketName =
        creation.name.parse().map_err(|error| Failure::invalid(format!("name: {error}")))?;
    let preset = creation.preset.as_deref().unwrap_or("durable");
    let base = BucketPolicy::preset(preset).ok_or_else(|| {
        Failure::invalid(format!(
            "there is no preset \"{preset}\": choose durable, cache, everywhere or strong"
        ))
    })?;
    let policy = policy::changed(&base, creation.policy)?;
    node.propose(Command::CreateBucket { name: name.clone(), policy: policy.clone() }).await?;
    let number = node.bucket_named(&creation.name).map(|id| id.0);
    Ok((StatusCode::CREATED, Json(json!({ "name": name, "number": number, "policy": policy }))))
}

pub(super) async fn change(
    State(node): State<Node>,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, Failure> {
    let modification: Modification = serde_json::from_slice(&body).map_err(|error| {
        Failure::invalid(format!("the body must describe a change of the bucket: {error}"))
    })?;
    let layout = node.layout();
    let (bucket, entry) = layout.bucket_named(&name).ok_or_else(|| no_such(&name))?;
    let Modification { epoch, force: is_forced, policy: fields } = modification;
    let (has_copies, is_empty) = (fields.contains_key("replicas"), fields.is_empty());
    check_consistency(&entry.policy, &fields)?;
    let policy = policy::changed(&entry.policy, fields)?;
    let before = entry.policy.spec();
    let after = policy.spec();
    let replicas = policy.replicas;
    let max_bytes = after.max_bytes();
    if is_empty || after != before.clone().with_replicas(after.replicas()).with_max_bytes(max_bytes) {
        return Err(Failure::invalid(
            "only replicas and max_bytes can change; for another policy, create another bucket; nothing was changed",
        ));
    }
    if max_bytes == before.max_bytes() {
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
    let layout = node.layout();
    let (id, entry) = layout.bucket_named(&name).ok_or_else(|| no_such(&name))?;
    let mut description = describe(id.0, &name, &entry.policy);
    if let (Some(fields), Value::Object(progress)) = (description.as_object_mut(), progress(&layout)) {
        fields.extend(progress);
    }
    Ok(Json(description))
}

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
/// If there is none.
pub fn bucket_of(node: &Node, name: &str) -> Result<BucketId, Failure> {
    node.bucket_named(name).ok_or_else(|| no_such(name))
}

pub(super) fn no_such(name: &str) -> Failure {
    Failure::not_found(format!("there is no bucket \"{name}\"; create it with POST /v1/buckets"))
}

/// Refuses another consistency or number of shards. The check of the whole policy would blame other fields for it.
fn check_consistency(policy: &BucketPolicy, fields: &serde_json::Map<String, Value>) -> Result<(), Failure> {
    let consistency = if policy.is_strong() { "strong" } else { "quorum" };
    for (name, own) in
        [("consistency", consistency.to_owned()), ("shards", json!(policy.shards()).to_string())]
    {
        let text = |value: &Value| {
            value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_lowercase())
        };
        if fields.get(name).is_some_and(|value| text(value) != own) {
            return Err(Failure::invalid(format!(
                "{name} is fixed when a bucket is created; create another bucket and copy the keys; nothing was changed"
            )));
        }
    }
    Ok(())
}

/// Whether to make the change despite an objection. A change of a bucket removes no node, so none is named.
fn force(is_forced: bool) -> Force {
    if is_forced { Force::On { named: Vec::new() } } else { Force::Off }
}

fn describe(number: u32, name: &str, policy: &BucketPolicy) -> Value {
    json!({ "number": number, "name": name, "policy": policy })
}
