//! Routes for users and their tokens, and for the history of the cluster.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use serde::{Deserialize, Serialize};
use slipring_node::Node;
use slipring_node::accounts::{Token, TokenLimits, User};
use slipring_ring::Record;

use super::failure::Failure;
use super::json::{JsonBody, parse_json};
use super::parameters::Parameters;

/// Rules for a user.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rules {
    /// Rules of ACL SETUSER, such as on, >password, ~app:*, +@read. They apply in this order.
    rules: Vec<String>,
}

/// The limits of a new token.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    /// `{ minimum = 1 }`
    #[serde(default, deserialize_with = "slipring_input::field::milliseconds")]
    ttl_ms: Option<u64>,
    /// The only bucket.
    #[serde(default)]
    bucket: Option<String>,
    /// The begin of all keys.
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    read_only: bool,
    /// Allows reads and new blobs, and no other change.
    #[serde(default)]
    add_only: bool,
}

#[derive(Deserialize)]
pub(super) struct Listing {
    #[serde(default, deserialize_with = "slipring_input::field::boolean")]
    acl: bool,
}

#[derive(Serialize)]
pub(super) struct UserList {
    users: Vec<UserReply>,
}

#[derive(Serialize)]
struct UserReply {
    access_keys: Vec<TokenReply>,
    /// With the parameter acl: its rules for an ACL file of Redis or Valkey.
    #[serde(skip_serializing_if = "Option::is_none")]
    acl_rules: Option<String>,
    is_enabled: bool,
    name: String,
    needs_password: bool,
    /// The number of passwords.
    passwords: usize,
    permissions: Vec<String>,
    tokens: Vec<TokenReply>,
}

#[derive(Serialize)]
struct TokenReply {
    add_only: bool,
    bucket: Option<String>,
    expires_at_ms: Option<u64>,
    id: String,
    prefix: String,
    read_only: bool,
}

#[derive(Serialize)]
pub(super) struct CreatedToken {
    token: String,
}

#[derive(Serialize)]
pub(super) struct CreatedAccessKey {
    access_key_id: String,
    secret_access_key: String,
}

#[derive(Serialize)]
pub(super) struct History {
    changes: Vec<Record>,
}

/// Every user, its permissions, its tokens and its access keys.
///
/// # Operation
/// - Tag: Users
/// - Query `acl`: Also return acl_rules, with the SHA-256 hashes of passwords. `{ type = "boolean", default = false }`
/// - 200: The users. Passwords and secrets of tokens are left out.
pub(super) async fn list(
    State(node): State<Node>,
    Parameters(listing): Parameters<Listing>,
) -> Result<Json<UserList>, Failure> {
    let layout = node.layout();
    let number_of = |name: &str| match layout.bucket_named(name) {
        Some((bucket, _)) => Some(layout.databases().number_of(bucket)),
        // A reserved database gets this name at its first use.
        None => name
            .strip_prefix("db")?
            .parse()
            .ok()
            .filter(|number| layout.bucket_of_database(*number).is_none()),
    };
    let mut users = Vec::new();
    for (name, user) in node.users().all()?.iter() {
        users.push(describe(name, user, listing.acl.then(|| user.portable_rules(&number_of))));
    }
    Ok(Json(UserList { users }))
}

fn describe(name: &str, user: &User, acl_rules: Option<String>) -> UserReply {
    let permissions: Vec<String> = user.selectors().map(ToString::to_string).collect();
    let (keys, tokens): (Vec<_>, Vec<_>) =
        user.tokens().iter().partition(|token| token.access_key_id().is_some());
    UserReply {
        name: name.to_owned(),
        acl_rules,
        is_enabled: user.is_on,
        needs_password: !user.is_open,
        passwords: user.password_hashes().count(),
        permissions,
        tokens: tokens.into_iter().map(describe_token).collect(),
        access_keys: keys.into_iter().map(describe_token).collect(),
    }
}

fn describe_token(token: &Token) -> TokenReply {
    let TokenLimits { expires_at_ms, bucket, prefix, is_read_only, is_add_only, .. } = token.limits.clone();
    TokenReply {
        id: token.access_key_id().unwrap_or_else(|| token.id.clone()),
        expires_at_ms,
        bucket,
        prefix,
        read_only: is_read_only,
        add_only: is_add_only,
    }
}

/// Creates a user, or changes one.
///
/// # Operation
/// - Tag: Users
/// - Body [`Rules`]
/// - 204: Changed on this node; the others follow at once.
/// - 400: A rule is wrong, and nothing was changed.
///
/// # Parameters of all methods
/// - Path `name`: `{ maxLength = 128 }`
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

/// Deletes a user and its tokens, and ends its connections.
///
/// # Operation
/// - Tag: Users
/// - 204: Deleted.
/// - 404: No such user.
pub(super) async fn delete(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<impl IntoResponse, Failure> {
    match node.users().delete(&name).await? {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(Failure::not_found("there is no such user; `slipring user list` shows all")),
    }
}

/// Creates a token, with which a program acts for the user.
///
/// # Operation
/// - Tag: Users
/// - Body [`Wanted`]
/// - 201: The token. Nothing stores its text, so it is shown only here.
/// - 400: No such user or bucket.
///
/// # Parameters of all methods
/// - Path `name`
pub(super) async fn create_token(
    State(node): State<Node>,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> Result<(StatusCode, Json<CreatedToken>), Failure> {
    let token = node.users().create_token(&name, limits_in(&node, &body)?).await?;
    Ok((StatusCode::CREATED, Json(CreatedToken { token })))
}

/// Creates an access key, with which an S3 client acts for the user.
///
/// # Operation
/// - Tag: Users
/// - Body [`Wanted`]
/// - 201: access_key_id and secret_access_key. The secret is shown only here.
/// - 400: No such user or bucket.
///
/// # Parameters of all methods
/// - Path `name`
pub(super) async fn create_access_key(
    State(node): State<Node>,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> Result<(StatusCode, Json<CreatedAccessKey>), Failure> {
    let (id, secret) = node.users().create_access_key(&name, limits_in(&node, &body)?).await?;
    Ok((StatusCode::CREATED, Json(CreatedAccessKey { access_key_id: id, secret_access_key: secret })))
}

fn limits_in(node: &Node, body: &[u8]) -> Result<TokenLimits, Failure> {
    let Wanted { ttl_ms, bucket, prefix, read_only, add_only } = parse_json(body)
        .map_err(|error| Failure::invalid(format!("the body must have the limits of the token: {error}")))?;
    let expires_at_ms = ttl_ms.map(|ttl_ms| node.wall_ms().saturating_add(ttl_ms));
    let mut limits = TokenLimits::new(expires_at_ms, bucket, prefix, read_only);
    limits.is_add_only = add_only;
    Ok(limits)
}

/// Ends a token or an access key at once.
///
/// # Operation
/// - Tag: Users
/// - 204: Revoked.
/// - 404: No such token.
///
/// # Parameters of all methods
/// - Path `id`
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
///
/// # Operation
/// - Tag: Users
/// - 200: The changes, each with its user, address, time and epoch.
pub(super) async fn history(State(node): State<Node>) -> Result<Json<History>, Failure> {
    let records = node.users().history()?;
    Ok(Json(History { changes: records }))
}
