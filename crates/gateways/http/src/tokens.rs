//! Routes for tokens that admit new nodes, and for the authority of the cluster.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use serde::{Deserialize, Serialize};
use slipring_model::TokenId;
use slipring_node::{AuthorityStatus, Node, TokenStatus};

use super::failure::Failure;
use super::json::JsonBody;

/// The longest life of a token: a year.
const LIFE_S_MAX: u64 = 365 * 24 * 3_600;
const LIFE_S_DEFAULT: u64 = 3_600;

/// The request for a new token.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Creation {
    /// The number of nodes that it admits. `{ minimum = 1, default = 1 }`
    #[serde(default = "once")]
    uses: u32,
    /// The seconds until it expires. `{ minimum = 1, maximum = 31_536_000, default = 3600 }`
    #[serde(default, deserialize_with = "slipring_input::field::seconds")]
    expires_in_s: Option<u64>,
    /// Whether the nodes join as spares.
    #[serde(default)]
    is_spare: bool,
}

fn once() -> u32 {
    1
}

#[derive(Serialize)]
pub(super) struct TokenList {
    tokens: Vec<TokenStatus>,
}

#[derive(Serialize)]
pub(super) struct CreatedToken {
    id: TokenId,
    token: String,
}

/// The tokens that admit new nodes, without their secrets.
///
/// # Operation
/// - Tag: Security
/// - 200: The tokens.
pub(super) async fn list(State(node): State<Node>) -> Json<TokenList> {
    Json(TokenList { tokens: node.tokens() })
}

/// Creates a token that admits new nodes.
///
/// # Operation
/// - Tag: Security
/// - Body [`Creation`]
/// - 201: The token. No later request shows its secret again.
/// - 400: A field is invalid.
/// - 503: The layout group has no majority.
pub(super) async fn create(
    State(node): State<Node>,
    JsonBody(body): JsonBody,
) -> Result<(StatusCode, Json<CreatedToken>), Failure> {
    let Creation { uses, expires_in_s, is_spare } = serde_json::from_slice(&body)
        .map_err(|error| Failure::invalid(format!("the body must describe a token: {error}")))?;
    let expires_in_s = expires_in_s.unwrap_or(LIFE_S_DEFAULT);
    if uses == 0 || !(1..=LIFE_S_MAX).contains(&expires_in_s) {
        let message = format!("uses must be at least 1, and expires_in_s must lie in 1..={LIFE_S_MAX}");
        return Err(Failure::invalid(message));
    }
    let token = node.create_token(uses, Duration::from_secs(expires_in_s), is_spare).await?;
    Ok((StatusCode::CREATED, Json(CreatedToken { id: token.id(), token: token.to_string() })))
}

/// Revokes a token.
///
/// # Operation
/// - Tag: Security
/// - 204: Revoked.
/// - 404: No such token.
///
/// # Parameters of all methods
/// - Path `token`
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

/// The authority that signs the certificates of the nodes, whether it is being replaced, and the certificate with which
/// clients check nodes that have --tls auto.
///
/// # Operation
/// - Tag: Security
/// - 200: The authority.
/// - 503: The cluster has no authority yet.
pub(super) async fn authority(State(node): State<Node>) -> Result<Json<AuthorityStatus>, Failure> {
    Ok(Json(node.authority()?))
}

/// Begins to replace the authority, all certificates and the key of the datagrams. Revokes all tokens.
///
/// # Operation
/// - Tag: Security
/// - 202: The replacement has begun.
/// - 409: A replacement is under way.
/// - 503: The layout group has no majority.
pub(super) async fn replace_authority(
    State(node): State<Node>,
    _: JsonBody,
) -> Result<(StatusCode, Json<AuthorityStatus>), Failure> {
    node.replace_authority().await?;
    Ok((StatusCode::ACCEPTED, Json(node.authority()?)))
}
