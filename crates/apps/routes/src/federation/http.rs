//! The HTTP routes of the federation, for operators.

use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Json;
use axum::routing::{get, post};
use serde::{Deserialize, Serialize};
use slipring_federation::{CLUSTERS_MAX, FederationStatus, federation_of};
use slipring_http::{Failure, JsonBody, Parameters, Routes, base64, erased, grpc};
use slipring_model::Position;
use slipring_node::{Internals, Node};

use crate::body::{self, Bounded};
use crate::replies::Done;

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
const OPENAPI: &str = include_str!("http/openapi.json");
const LIFE_S_DEFAULT: u64 = 3_600;

/// The HTTP routes of the federation.
#[must_use]
pub fn routes() -> Routes {
    let http = Router::new()
        .route("/v1/federation", get(erased(status)))
        .route("/v1/federation/invitations", post(erased(invite)))
        .route("/v1/federation/join", post(erased(join)))
        .route("/v1/federation/leave", post(erased(leave)))
        .route("/v1/federation/remove", post(erased(remove)))
        .route("/v1/federation/unsent/{bucket}", get(erased(unsent)));
    Routes { http, openapi: OPENAPI, grpc: grpc::Services::default() }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Invitation {
    /// `{ minimum = 1, maximum = 2_592_000, default = 3600 }`
    #[serde(default, deserialize_with = "slipring_input::field::seconds")]
    expires_in_s: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Join {
    token: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Leave {
    /// Go on alone at once, without a majority. The other clusters must stay stopped.
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Removal {
    /// Regions, or beginnings of ids. `{ minItems = 1, maxItems = 16 }`
    clusters: Bounded<String, CLUSTERS_MAX>,
    /// Go on alone at once, without a majority. The other clusters must stay stopped.
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize)]
struct UnsentQuery {
    #[serde(default)]
    cursor: u64,
}

#[derive(Serialize)]
struct InvitationToken {
    expires_in_s: u64,
    token: String,
}

#[derive(Serialize)]
struct UnsentPage {
    cursor: Option<String>,
    keys_base64: Vec<String>,
}

/// The federation as this node sees it.
///
/// # Operation
/// - 200: state, epoch, is_changing, is_submitting, bucket, names, lost_names, clusters, is_learning, global_buckets
///   and expiry_wait_seconds.
async fn status(State(node): State<Node>) -> Result<Json<FederationStatus>, Failure> {
    Ok(Json(federation_of(&node)?.status().await?))
}

/// Makes a token with which one other cluster can join.
///
/// # Operation
/// - Optional body [`Invitation`]
/// - 201: token and expires_in_s.
/// - 409: This cluster is joining or leaving.
async fn invite(
    State(node): State<Node>,
    body: JsonBody,
) -> Result<(StatusCode, Json<InvitationToken>), Failure> {
    let Invitation { expires_in_s } = body::read(&body, r#"{"expires_in_s": 3600}"#)?;
    let life_s = expires_in_s.unwrap_or(LIFE_S_DEFAULT);
    let token = federation_of(&node)?.invite(Duration::from_secs(life_s)).await?;
    Ok((StatusCode::CREATED, Json(InvitationToken { token, expires_in_s: life_s })))
}

/// Joins the federation of the cluster that made a token.
///
/// # Operation
/// - Body [`Join`]
/// - 202: This cluster votes there, and gets the names.
/// - 400: The token is damaged.
/// - 403: The token is used, expired or unknown.
/// - 409: This cluster is in a federation already, or the other cannot reach it.
/// - 503: The other cluster cannot be reached; nothing was changed.
/// - 504: This cluster goes on trying.
async fn join(State(node): State<Node>, body: JsonBody) -> Result<(StatusCode, Json<Done>), Failure> {
    let Join { token } = body::read(&body, r#"{"token": "slipring-federation1.…"}"#)?;
    federation_of(&node)?.join(&token).await?;
    Ok(accepted())
}

/// Leaves the federation.
///
/// # Operation
/// - Optional body [`Leave`]
/// - 202: The change has begun.
/// - 409: This cluster stands alone.
/// - 503: Too few clusters answer; nothing was changed.
/// - 504: The change may still happen.
async fn leave(State(node): State<Node>, body: JsonBody) -> Result<(StatusCode, Json<Done>), Failure> {
    let Leave { force } = body::read(&body, r#"{"force": false}"#)?;
    federation_of(&node)?.leave(force).await?;
    Ok(accepted())
}

/// Removes other clusters.
///
/// # Operation
/// - Body [`Removal`]
/// - 202: The change has begun.
/// - 400: A name fits no member, or several.
/// - 503: Too few clusters answer; nothing was changed.
/// - 504: The change may still happen.
async fn remove(State(node): State<Node>, body: JsonBody) -> Result<(StatusCode, Json<Done>), Failure> {
    let Removal { clusters: Bounded(clusters), force } = body::read(&body, r#"{"clusters": ["eu-west"]}"#)?;
    if clusters.is_empty() {
        return Err(Failure::invalid("clusters must name at least one cluster; nothing was changed"));
    }
    federation_of(&node)?.remove(clusters, force).await?;
    Ok(accepted())
}

/// One page of the keys of a global bucket with writes of this cluster that other clusters may lack.
///
/// # Operation
/// - Path `bucket`: The name of the bucket.
/// - Query `cursor`: The cursor of the previous page.
/// - 200: keys_base64, which includes deleted keys, and cursor, which is null after the last page.
/// - 400: There is no global bucket with this name.
/// - 503: Too few replicas answer.
async fn unsent(
    State(node): State<Node>,
    Path(name): Path<String>,
    Parameters(query): Parameters<UnsentQuery>,
) -> Result<Json<UnsentPage>, Failure> {
    let bucket = node.bucket_named(&name).ok_or_else(|| Failure::invalid("there is no such bucket"))?;
    let page = Internals::of(&node).unsent_keys(bucket, Position(query.cursor)).await?;
    let keys: Vec<String> = page.keys.iter().map(|key| base64::encode(key)).collect();
    // Many readers of JSON would round a number of 64 bits.
    let cursor = page.next.map(|next| next.0.to_string());
    Ok(Json(UnsentPage { keys_base64: keys, cursor }))
}

fn accepted() -> (StatusCode, Json<Done>) {
    (StatusCode::ACCEPTED, Json(Done { ok: true }))
}
