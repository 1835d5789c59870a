//! The federation for programs, and its HTTP routes for operators.

use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Json;
use axum::routing::{get, post};
use serde::Deserialize;
use serde_json::{Value, json};
use slipring_federation::CLUSTERS_MAX;
pub use slipring_federation::{ClusterStatus, Federation, FederationStatus, Lag, RemoteNode, check_region};
use slipring_http::{Failure, JsonBody, Parameters, Routes, base64, erased, grpc};
use slipring_model::Position;
use slipring_node::Node;

use crate::body::{self, Bounded};

/// The description of the routes, in OpenAPI 3.1.
const OPENAPI: &str = include_str!("federation/openapi.json");
const LIFE_S_DEFAULT: u64 = 3_600;

type Answer = Result<(StatusCode, Json<Value>), Failure>;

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
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Removal {
    clusters: Bounded<String, CLUSTERS_MAX>,
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize)]
struct UnsentQuery {
    #[serde(default)]
    cursor: u64,
}

async fn status(State(node): State<Node>) -> Result<Json<FederationStatus>, Failure> {
    Ok(Json(Federation::of(&node)?.status().await?))
}

async fn invite(State(node): State<Node>, body: JsonBody) -> Answer {
    let Invitation { expires_in_s } = body::read(&body, r#"{"expires_in_s": 3600}"#)?;
    let life_s = expires_in_s.unwrap_or(LIFE_S_DEFAULT);
    let token = Federation::of(&node)?.invite(Duration::from_secs(life_s)).await?;
    Ok((StatusCode::CREATED, Json(json!({ "token": token, "expires_in_s": life_s }))))
}

async fn join(State(node): State<Node>, body: JsonBody) -> Answer {
    let Join { token } = body::read(&body, r#"{"token": "slipring-federation1.…"}"#)?;
    Federation::of(&node)?.join(&token).await?;
    Ok(accepted())
}

async fn leave(State(node): State<Node>, body: JsonBody) -> Answer {
    let Leave { force } = body::read(&body, r#"{"force": false}"#)?;
    Federation::of(&node)?.leave(force).await?;
    Ok(accepted())
}

async fn remove(State(node): State<Node>, body: JsonBody) -> Answer {
    let Removal { clusters: Bounded(clusters), force } = body::read(&body, r#"{"clusters": ["eu-west"]}"#)?;
    if clusters.is_empty() {
        return Err(Failure::invalid("clusters must name at least one cluster; nothing was changed"));
    }
    Federation::of(&node)?.remove(clusters, force).await?;
    Ok(accepted())
}

async fn unsent(
    State(node): State<Node>,
    Path(name): Path<String>,
    Parameters(query): Parameters<UnsentQuery>,
) -> Result<Json<Value>, Failure> {
    let bucket = node.bucket_named(&name).ok_or_else(|| Failure::invalid("there is no such bucket"))?;
    let page = node.unsent_keys(bucket, Position(query.cursor)).await?;
    let keys: Vec<String> = page.keys.iter().map(|key| base64::encode(key)).collect();
    // Many readers of JSON would round a number of 64 bits.
    let cursor = page.next.map(|next| next.0.to_string());
    Ok(Json(json!({ "keys_base64": keys, "cursor": cursor })))
}

fn accepted() -> (StatusCode, Json<Value>) {
    (StatusCode::ACCEPTED, Json(json!({ "ok": true })))
}
