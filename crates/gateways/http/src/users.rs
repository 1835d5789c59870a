//! Routes for users and their tokens, and for the history of the cluster.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use serde::Deserialize;
use serde_json::{Value, json};
use slipring_node::Node;
use slipring_node::accounts::{Token, TokenLimits, User};

use super::failure::Failure;
use super::json::{JsonBody, parse_json};

/// Rules for a user.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rules {
    rules: Vec<String>,
}

/// The limits of a new token.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    #[serde(default, deserialize_with = "slipring_input::field::milliseconds")]
    ttl_ms: Option<u64>,
    #[serde(default)]
    bucket: Option<String>,
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    read_only: bool,
    #[serde(default)]
    add_only: bool,
}

pub(super) async fn list(State(node): State<Node>) -> Result<impl IntoResponse, Failure> {
    let users = node.users().all()?;
    let users: Vec<Value> = users.iter().map(|(name, user)| describe(name, user)).collect();
    Ok(Json(json!({ "users": users })))
}

fn describe(name: &str, user: &User) -> Value {
    let permissions: Vec<String> = user.selectors().map(ToString::to_string).collect();
    let (keys, tokens): (Vec<_>, Vec<_>) =
        user.tokens().iter().partition(|token| token.access_key_id().is_some());
    json!({
        "name": name,
        "is_enabled": user.is_on,
        "needs_password": !user.is_open,
        "passwords": user.password_hashes().count(),
        "permissions": permissions,
        "tokens": tokens.into_iter().map(describe_token).collect::<Vec<_>>(),
        "access_keys": keys.into_iter().map(describe_token).collect::<Vec<_>>(),
    })
}

fn describe_token(token: &Token) -> Value {
    let TokenLimits { expires_at_ms, bucket, prefix, is_read_only, is_add_only, .. } = &token.limits;
    json!({
        "id": token.access_key_id().unwrap_or_else(|| token.id.clone()),
        "expires_at_ms": expires_at_ms,
        "bucket": bucket,
        "prefix": prefix,
        "read_only": is_read_only,
        "add_only": is_add_only,
    })
}

pub(super) async fn set(
    State(node): State<Node>,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, Failure> {
    let Rules { rules } = parse_json(&body).map_err(|error| {
        Failure::invalid(format!("the body must be {{\"rules\": [\"on\", ...]}}: {error}"))
    })?;
    node.users().set(&name, rules).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn delete(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<impl IntoResponse, Failure> {
    match node.users().delete(&name).await? {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(Failure::not_found("there is no such user; `slipring user list` shows all")),
    }
}

pub(super) async fn create_token(
    State(node): State<Node>,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, Failure> {
    let token = node.users().create_token(&name, limits_in(&node, &body)?).await?;
    Ok((StatusCode::CREATED, Json(json!({ "token": token }))))
}

pub(super) async fn create_access_key(
    State(node): State<Node>,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, Failure> {
    let (id, secret) = node.users().create_access_key(&name, limits_in(&node, &body)?).await?;
    Ok((StatusCode::CREATED, Json(json!({ "access_key_id": id, "secret_access_key": secret }))))
}

fn limits_in(node: &Node, body: &[u8]) -> Result<TokenLimits, Failure> {
    let Wanted { ttl_ms, bucket, prefix, read_only, add_only } = parse_json(body)
        .map_err(|error| Failure::invalid(format!("the body must have the limits of the token: {error}")))?;
    let expires_at_ms = ttl_ms.map(|ttl_ms| node.wall_ms().saturating_add(ttl_ms));
    let mut limits = TokenLimits::new(expires_at_ms, bucket, prefix, read_only);
    limits.is_add_only = add_only;
    Ok(limits)
}

pub(super) async fn revoke_token(
    State(node): State<Node>,
    Path(id): Path<String>,
) -> Result<impl IntoResponse, Failure> {
    match node.users().revoke_token(&id).await? {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(Failure::not_found(
            "there is no such token; `slipring user tokens` and `slipring user keys` show all",
        )),
    }
}

/// The latest changes that clients have made to the cluster.
pub(super) async fn history(State(node): State<Node>) -> Result<impl IntoResponse, Failure> {
    let records = node.users().history()?;
    Ok(Json(json!({ "changes": records })))
}
