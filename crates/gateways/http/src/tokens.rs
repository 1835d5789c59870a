//! Routes for tokens that admit new nodes, and for the authority of the cluster.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use serde::Deserialize;
use serde_json::json;
use slipring_node::Node;

use super::failure::Failure;
use super::json::JsonBody;

/// The longest life of a token: a year.
const LIFE_S_MAX: u64 = 365 * 24 * 3_600;
const LIFE_S_DEFAULT: u64 = 3_600;

/// The request for a new token.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Creation {
    /// The number of nodes that it admits.
    #[serde(default = "once")]
    uses: u32,
    /// The seconds until it expires.
    #[serde(default, deserialize_with = "slipring_input::field::seconds")]
    expires_in_s: Option<u64>,
    /// Whether the nodes join as spares.
    #[serde(default)]
    is_spare: bool,
}

fn once() -> u32 {
    1
}

pub(super) async fn list(State(node): State<Node>) -> impl IntoResponse {
    Json(json!({ "tokens": node.tokens() }))
}

pub(super) async fn create(
    State(node): State<Node>,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, Failure> {
    let Creation { uses, expires_in_s, is_spare } = serde_json::from_slice(&body)
        .map_err(|error| Failure::invalid(format!("the body must describe a token: {error}")))?;
    let expires_in_s = expires_in_s.unwrap_or(LIFE_S_DEFAULT);
    if uses == 0 || !(1..=LIFE_S_MAX).contains(&expires_in_s) {
        let message = format!("uses must be at least 1, and expires_in_s must lie in 1..={LIFE_S_MAX}");
        return Err(Failure::invalid(message));
    }
    let token = node.create_token(uses, Duration::from_secs(expires_in_s), is_spare).await?;
    Ok((StatusCode::CREATED, Json(json!({ "id": token.id(), "token": token.to_string() }))))
}

pub(super) async fn revoke(
    State(node): State<Node>,
    Path(id): Path<String>,
) -> Result<impl IntoResponse, Failure> {
    let id = id.parse().map_err(|error| Failure::invalid(format!("{id}: {error}")))?;
    if !node.tokens().iter().any(|token| token.id == id) {
        return Err(Failure::not_found(format!("there is no token {id}; `slipring token list` shows all")));
    }
    node.revoke_token(id).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn authority(State(node): State<Node>) -> Result<impl IntoResponse, Failure> {
    Ok(Json(node.authority()?))
}

pub(super) async fn replace_authority(
    State(node): State<Node>,
    _: JsonBody,
) -> Result<impl IntoResponse, Failure> {
    node.replace_authority().await?;
    Ok((StatusCode::ACCEPTED, Json(node.authority()?)))
}
