//! The HTTP routes of queues.

use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, FromRequestParts, Path, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use slipring_http::{Failure, JsonBody, MayWait, Parameters, base64, erased};
use slipring_input::field;
use slipring_model::Error;
use slipring_node::Node;
use slipring_queue::limits::{BATCH_MAX, LEASE_MS_DEFAULT};
use slipring_queue::{Message, Queues, Receipt, Stats};

use super::handle::Queue;
use super::list;
use super::message::{NewMessage, Sent};
use crate::body::{self, Bounded};
use crate::target::http_bucket;

/// The description of the routes, in OpenAPI 3.1.
pub(super) const OPENAPI: &str = include_str!("http/openapi.json");

const RECEIPTS: &str = r#"{"receipts": ["RECEIPT"]}"#;

pub(super) fn router() -> Router<Node> {
    Router::new()
        .route("/v1/queues", get(erased(list)))
        .route("/v1/queues/{name}", get(erased(stats)).delete(erased(delete)))
        .route("/v1/queues/{name}/acknowledge", post(erased(acknowledge)))
        .route("/v1/queues/{name}/extend", post(erased(extend)))
        .route("/v1/queues/{name}/receive", post(erased(receive)))
        .route("/v1/queues/{name}/redrive", post(erased(redrive)))
        .route("/v1/queues/{name}/release", post(erased(release)))
        .route("/v1/queues/{name}/send", post(erased(send)))
}

/// The query parameters. The port allows `cursor` only for the list.
#[derive(Deserialize)]
struct Query {
    bucket: Option<String>,
    #[serde(default)]
    cursor: u64,
}

/// The queue in the path of a request.
struct Named {
    node: Node,
    bucket: Option<String>,
    name: String,
}

impl FromRequestParts<Node> for Named {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, node: &Node) -> Result<Self, Failure> {
        let Parameters(Query { bucket, .. }) = Parameters::from_request_parts(parts, node).await?;
        let name = Path::<String>::from_request_parts(parts, node).await;
        let Path(name) = name.map_err(|_| Failure::invalid("the name of a queue must be text in UTF-8"))?;
        Ok(Self { node: node.clone(), bucket, name })
    }
}

impl Named {
    /// This may create the bucket, so it must follow the port's checks of the body.
    async fn open(self) -> Result<Queue, Failure> {
        let bucket = http_bucket::<Queues>(&self.node, self.bucket.as_deref()).await?;
        Ok(Queue::new(&self.node, bucket, self.name.into()))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Sending {
    messages: Bounded<JsonMessage, BATCH_MAX>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonMessage {
    body: Option<String>,
    body_base64: Option<String>,
    id: Option<String>,
    #[serde(default, deserialize_with = "field::milliseconds")]
    delay_ms: Option<u64>,
    attempts: Option<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Receiving {
    count: Option<usize>,
    #[serde(default, deserialize_with = "field::milliseconds")]
    lease_ms: Option<u64>,
    #[serde(default, deserialize_with = "field::milliseconds")]
    wait_ms: Option<u64>,
    #[serde(default)]
    dead: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Acknowledging {
    receipts: Bounded<String, BATCH_MAX>,
    #[serde(default)]
    skip_stale: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Extending {
    receipts: Bounded<String, BATCH_MAX>,
    #[serde(default, deserialize_with = "field::milliseconds")]
    lease_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Releasing {
    receipts: Bounded<String, BATCH_MAX>,
    #[serde(default, deserialize_with = "field::milliseconds")]
    delay_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Redriving {
    count: Option<usize>,
}

/// A response with an item for each message. Such responses are typed, because a tree of JSON values costs much more.
#[derive(Serialize)]
struct Messages<T> {
    messages: Vec<T>,
}

#[derive(Serialize)]
struct Accepted {
    id: String,
    duplicate: bool,
}

#[derive(Serialize)]
struct Delivered<'m> {
    id: &'m str,
    receipt: String,
    #[serde(flatten)]
    body: Content<'m>,
    attempt: u32,
    sent_at_ms: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Content<'m> {
    Body(&'m str),
    BodyBase64(String),
}

async fn send(named: Named, body: JsonBody) -> Result<Json<Messages<Accepted>>, Failure> {
    let queue = named.open().await?;
    let Sending { messages: Bounded(messages) } = body::read(&body, r#"{"messages": [{"body": "TEXT"}]}"#)?;
    let messages = messages.into_iter().map(JsonMessage::into_message).collect::<Result<Vec<_>, _>>()?;
    let accepted = |Sent { id, is_duplicate }| Accepted { id, duplicate: is_duplicate };
    Ok(Json(Messages { messages: queue.send(messages).await?.into_iter().map(accepted).collect() }))
}

async fn receive(named: Named, body: JsonBody) -> Result<Response, Failure> {
    let queue = named.open().await?;
    let Receiving { count, lease_ms, wait_ms, dead } =
        body::read(&body, r#"{"count": 10, "wait_ms": 1000}"#)?;
    let (count, wait) = (count.unwrap_or(1), Duration::from_millis(wait_ms.unwrap_or(0)));
    let messages = match dead {
        true => queue.receive_dead(count, lease(lease_ms), wait).await?,
        false => queue.receive(count, lease(lease_ms), wait).await?,
    };
    let answer = Json(Messages { messages: messages.iter().map(Delivered::of).collect() });
    Ok((Extension(MayWait(!wait.is_zero())), answer).into_response())
}

async fn acknowledge(named: Named, body: JsonBody) -> Result<Json<Value>, Failure> {
    let queue = named.open().await?;
    let Acknowledging { receipts, skip_stale } = body::read(&body, RECEIPTS)?;
    let stale = queue.acknowledge_or_skip(parsed(&receipts.0)?, skip_stale).await?;
    Ok(Json(json!({ "stale": stale.iter().map(Receipt::to_string).collect::<Vec<_>>() })))
}

async fn extend(named: Named, body: JsonBody) -> Result<Json<Value>, Failure> {
    let queue = named.open().await?;
    let Extending { receipts, lease_ms } = body::read(&body, RECEIPTS)?;
    queue.extend(parsed(&receipts.0)?, lease(lease_ms)).await?;
    Ok(Json(json!({})))
}

async fn release(named: Named, body: JsonBody) -> Result<Json<Value>, Failure> {
    let queue = named.open().await?;
    let Releasing { receipts, delay_ms } = body::read(&body, RECEIPTS)?;
    let dead = queue.release(parsed(&receipts.0)?, Duration::from_millis(delay_ms.unwrap_or(0))).await?;
    Ok(Json(json!({ "dead": dead })))
}

async fn redrive(named: Named, body: JsonBody) -> Result<Json<Value>, Failure> {
    let queue = named.open().await?;
    let Redriving { count } = body::read(&body, r#"{"count": 10}"#)?;
    Ok(Json(json!({ "moved": queue.redrive(count.unwrap_or(BATCH_MAX)).await? })))
}

async fn stats(named: Named) -> Result<Json<Value>, Failure> {
    let queue = named.open().await?;
    Ok(Json(described(&String::from_utf8_lossy(&queue.0.key), queue.stats().await?)))
}

async fn delete(named: Named) -> Result<StatusCode, Failure> {
    let queue = named.open().await?;
    queue.delete().await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn list(
    State(node): State<Node>,
    Parameters(query): Parameters<Query>,
) -> Result<Json<Value>, Failure> {
    let bucket = http_bucket::<Queues>(&node, query.bucket.as_deref()).await?;
    let (queues, cursor) = list::page(&node, bucket, query.cursor).await?;
    let queues: Vec<Value> = queues.iter().map(|(name, stats)| described(name, *stats)).collect();
    // The cursor is text, as in the list of keys.
    Ok(Json(json!({ "queues": queues, "cursor": cursor.to_string() })))
}

impl JsonMessage {
    fn into_message(self) -> Result<NewMessage, Failure> {
        let body = match (self.body, self.body_base64) {
            (Some(text), None) => Bytes::from(text),
            (None, Some(text)) => base64::decode(text.as_bytes())
                .ok_or_else(|| Failure::invalid("body_base64 is not base64; nothing was sent"))?
                .into(),
            _ => {
                return Err(Failure::invalid(
                    "each message needs either body or body_base64; nothing was sent",
                ));
            }
        };
        Ok(NewMessage { body, id: self.id, delay_ms: self.delay_ms.unwrap_or(0), attempts: self.attempts })
    }
}

impl<'m> Delivered<'m> {
    fn of(Message { receipt, body, attempt, sent_at_ms }: &'m Message) -> Self {
        let body = std::str::from_utf8(body)
            .map_or_else(|_| Content::BodyBase64(base64::encode(body)), Content::Body);
        Self {
            id: &receipt.id,
            receipt: receipt.to_string(),
            body,
            attempt: *attempt,
            sent_at_ms: *sent_at_ms,
        }
    }
}

fn parsed(receipts: &[String]) -> Result<Vec<Receipt>, Error> {
    receipts.iter().map(|text| text.parse()).collect()
}

fn lease(lease_ms: Option<u64>) -> Duration {
    Duration::from_millis(lease_ms.unwrap_or(LEASE_MS_DEFAULT))
}

fn described(name: &str, Stats { waiting, leased, dead, sent, acknowledged }: Stats) -> Value {
    json!({ "name": name, "waiting": waiting, "leased": leased, "dead": dead, "sent": sent, "acknowledged": acknowledged })
}
