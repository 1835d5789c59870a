//! `/kv`: any JSON value, with the number of answers that each request needs.
//!
//! Two systems have these routes, and they return a string differently: peer-ring, which writes with `POST /kv`,
//! without its quotes; dnd, which writes with `POST /kv/{key}`, as JSON. So a string remembers the route that wrote it.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::header::{ACCEPT, VARY};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Json, Response};
use serde::Deserialize;
use serde_json::value::RawValue;
use slipring_http::{Failure, JsonBody, KeyPath, Parameters, bucket_of, parse_json};
use slipring_model::limits;
use slipring_node::{CallOptions, Node};

use super::{Target, typed};
use crate::replies::Empty;

const BUCKET: &str = "default";
/// The header of a response with the number of copies that the key has.
const COPIES: &str = "slipring-copies";
/// Follows a string that `POST /kv` has stored. It is white space, so the value stays the same JSON for other clients.
const TEXT_MARK: &[u8] = b"\t";

/// The query parameters of all these requests.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Copies {
    replication_factor: Option<u32>,
    quorum_count: Option<u32>,
}

/// The body of a request for a new value.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Entry<'b> {
    /// `{ maxLength = 4096 }`
    key: String,
    /// Any JSON.
    #[serde(borrow)]
    value: &'b RawValue,
    /// As the query parameter.
    replication_factor: Option<u32>,
    /// As the query parameter.
    quorum_count: Option<u32>,
}

/// The copies of a key, and the number of them that must answer.
struct Quorum {
    copies: usize,
    acks: Option<u8>,
}

impl Copies {
    /// The quorum of a request. The number of copies belongs to the bucket, so `replicationFactor` cannot change it.
    fn quorum(&self, node: &Node, key: &[u8]) -> Result<Quorum, Failure> {
        if self.replication_factor == Some(0) {
            return Err(Failure::invalid("replicationFactor must be above 0; nothing was done"));
        }
        let holders = node.preference_list(bucket_of(node, BUCKET)?, key).len();
        let replicas = node.layout().bucket_named(BUCKET).map_or(0, |(_, entry)| entry.policy.replicas);
        let copies = holders.min(replicas.into());
        let acks = match self.quorum_count {
            // A client that asks for more copies than the bucket has, and for their answers, gets every copy's answer.
            Some(asked) if asked > replicas.into() && Some(asked) <= self.replication_factor => {
                Some(u8::try_from(copies).unwrap_or(replicas))
            }
            Some(asked) => Some(u8::try_from(asked).map_err(|_| {
                Failure::invalid(format!(
                    "quorumCount is {asked}, and must be 1 to {replicas}, the copies of each key; nothing was done"
                ))
            })?),
            None => None,
        };
        Ok(Quorum { copies, acks })
    }
}

impl Quorum {
    fn of_read(&self) -> CallOptions {
        CallOptions { read_acks: self.acks, ..CallOptions::default() }
    }

    fn of_write(&self) -> CallOptions {
        CallOptions { write_acks: self.acks, ..CallOptions::default() }
    }

    /// The response, with the number of copies.
    fn report(&self, response: impl IntoResponse) -> Response {
        ([(COPIES, self.copies.to_string())], response).into_response()
    }
}

/// A value of the bucket default, as it was written.
///
/// # Operation
/// - Tag: Older routes
/// - 200: The value. A string from POST /kv has no quotes, unless Accept names application/json.
/// - 404: No such key.
/// - 503: Too few replicas answered.
///
/// # Parameters of all methods
/// - Path `key`: 1 to 4096 bytes; any byte may be a %-escape. `{ maxLength = 4096 }`
/// - Query `replicationFactor`: The bucket decides the number of copies. The header Slipring-Copies of the response has
///   that number. `{ type = "integer", minimum = 1 }`
/// - Query `quorumCount`: The number of replicas that must answer a read or acknowledge a change. Above the copies of
///   the bucket and up to replicationFactor, it means every copy. `{ type = "integer", minimum = 1 }`
pub(super) async fn read(
    State(node): State<Node>,
    KeyPath { key, .. }: KeyPath,
    Parameters(copies): Parameters<Copies>,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let quorum = copies.quorum(&node, &key)?;
    let value = Target { node: &node, bucket: BUCKET, key, options: quorum.of_read() }.read().await?;
    let marked =
        value.strip_suffix(TEXT_MARK).and_then(|json| Some((json, parse_json::<String>(json).ok()?)));
    let response = match marked {
        Some((json, _)) if asks_for_json(&headers) => typed(value.slice_ref(json)),
        Some((_, text)) => text.into_response(),
        None => typed(value.clone()),
    };
    Ok(quorum.report(([(VARY, "accept")], response)))
}

/// Writes a JSON value. POST also responds with OK.
///
/// # Operation
/// - Tag: Older routes
/// - Body `application/json`: Any JSON. `{}`
/// - 200: Written.
/// - 400: The body is no JSON, or a number is invalid; nothing was written.
/// - 503: Nothing was written.
/// - 504: The value may have been written.
pub(super) async fn write(
    State(node): State<Node>,
    method: Method,
    KeyPath { key, .. }: KeyPath,
    Parameters(copies): Parameters<Copies>,
    JsonBody(value): JsonBody,
) -> Result<Response, Failure> {
    parse_json::<&RawValue>(&value).map_err(|error| invalid("the body must be a JSON value", &error))?;
    let quorum = put(&node, key, value, &copies).await?;
    Ok(if method == Method::POST { quorum.report("OK") } else { quorum.report(StatusCode::OK) })
}

/// Writes a JSON value to the bucket default.
///
/// # Operation
/// - Tag: Older routes
/// - Query `replicationFactor`: The bucket decides the number of copies. The header Slipring-Copies of the response has
///   that number. `{ type = "integer", minimum = 1 }`
/// - Query `quorumCount`: The number of replicas that must acknowledge the write. Above the copies of the bucket and up
///   to replicationFactor, it means every copy. `{ type = "integer", minimum = 1 }`
/// - Body [`Entry`]
/// - 201 [`Empty`]: Written.
/// - 400: The body or a number is invalid; nothing was written.
/// - 503: Nothing was written.
/// - 504: The value may have been written.
pub(super) async fn create(
    State(node): State<Node>,
    Parameters(copies): Parameters<Copies>,
    JsonBody(body): JsonBody,
) -> Result<Response, Failure> {
    let entry: Entry<'_> = parse_json(&body)
        .map_err(|error| invalid("the body must be {\"key\": \"KEY\", \"value\": JSON}", &error))?;
    if !(1..=limits::KEY_BYTES_MAX).contains(&entry.key.len()) {
        let (most, length) = (limits::KEY_BYTES_MAX, entry.key.len());
        return Err(Failure::invalid(format!(
            "a key has 1 to {most} bytes, not {length}; nothing was changed"
        )));
    }
    let json = entry.value.get().as_bytes();
    let value =
        if json.starts_with(b"\"") { [json, TEXT_MARK].concat().into() } else { body.slice_ref(json) };
    let copies = Copies {
        replication_factor: entry.replication_factor.or(copies.replication_factor),
        quorum_count: entry.quorum_count.or(copies.quorum_count),
    };
    let quorum = put(&node, entry.key.into(), value, &copies).await?;
    Ok(quorum.report((StatusCode::CREATED, Json(Empty {}))))
}

/// Deletes a value.
///
/// # Operation
/// - Tag: Older routes
/// - 200: Deleted.
/// - 404: No such key.
/// - 503: Nothing was deleted.
/// - 504: The value may have been deleted.
pub(super) async fn delete(
    State(node): State<Node>,
    KeyPath { key, .. }: KeyPath,
    Parameters(copies): Parameters<Copies>,
) -> Result<Response, Failure> {
    let quorum = copies.quorum(&node, &key)?;
    Target { node: &node, bucket: BUCKET, key, options: quorum.of_write() }.delete().await?;
    Ok(quorum.report(StatusCode::OK))
}

async fn put(node: &Node, key: Bytes, value: Bytes, copies: &Copies) -> Result<Quorum, Failure> {
    let quorum = copies.quorum(node, &key)?;
    Target { node, bucket: BUCKET, key, options: quorum.of_write() }.write(value, None).await?;
    Ok(quorum)
}

/// Whether the header `Accept` names JSON itself, and not only by a wildcard.
fn asks_for_json(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(ACCEPT).into_iter().filter_map(|list| list.to_str().ok());
    lists
        .flat_map(|list| list.split([',', ';']))
        .any(|kind| kind.trim().eq_ignore_ascii_case("application/json"))
}

fn invalid(expected: &str, error: &serde_json::Error) -> Failure {
    Failure::invalid(format!("{expected}: {error}; nothing was changed"))
}
