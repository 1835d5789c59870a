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
use crate::replies::Empty;
use crate::target::http_bucket;

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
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
        Ok(super::queue_at(&self.node, bucket, self.name.into()))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Sending {
    /// `{ minItems = 1, maxItems = 128 }`
    messages: Bounded<JsonMessage, BATCH_MAX>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonMessage {
    /// The body as text, at most 128 KiB.
    body: Option<String>,
    /// The body as any bytes, instead of body.
    body_base64: Option<String>,
    /// Another message with this id is a duplicate while this one is in the queue, and for at least 10 minutes after
    /// this send. `{ minLength = 1, maxLength = 128 }`
    id: Option<String>,
    /// The time until the message is visible. `{ minimum = 0, maximum = 31_536_000_000, default = 0 }`
    #[serde(default, deserialize_with = "field::milliseconds")]
    delay_ms: Option<u64>,
    /// The number of failed attempts that make the message a dead letter. `{ minimum = 1, default = 5 }`
    attempts: Option<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Receiving {
    /// The most messages. A response has at most 2 MiB of bodies. `{ minimum = 1, maximum = 128, default = 1 }`
    count: Option<usize>,
    /// The time during which no other receiver gets the messages.
    /// `{ minimum = 1, maximum = 86_400_000, default = 30_000 }`
    #[serde(default, deserialize_with = "field::milliseconds")]
    lease_ms: Option<u64>,
    /// The longest time to wait for a message. `{ minimum = 0, maximum = 300_000, default = 0 }`
    #[serde(default, deserialize_with = "field::milliseconds")]
    wait_ms: Option<u64>,
    /// Receives dead letters.
    #[serde(default)]
    dead: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Acknowledging {
    /// The receipts of received messages. `{ minItems = 1, maxItems = 128 }`
    receipts: Bounded<String, BATCH_MAX>,
    /// Stale receipts are only reported. By default, one of them refuses the whole request.
    #[serde(default)]
    skip_stale: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Extending {
    /// The receipts of received messages. `{ minItems = 1, maxItems = 128 }`
    receipts: Bounded<String, BATCH_MAX>,
    /// The time during which no other receiver gets the messages.
    /// `{ minimum = 1, maximum = 86_400_000, default = 30_000 }`
    #[serde(default, deserialize_with = "field::milliseconds")]
    lease_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Releasing {
    /// The receipts of received messages. `{ minItems = 1, maxItems = 128 }`
    receipts: Bounded<String, BATCH_MAX>,
    /// The time until the next attempt. `{ minimum = 0, maximum = 31_536_000_000, default = 0 }`
    #[serde(default, deserialize_with = "field::milliseconds")]
    delay_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Redriving {
    /// The most dead letters. `{ minimum = 1, maximum = 128, default = 128 }`
    count: Option<usize>,
}

#[derive(Serialize)]
struct AcceptedMessages {
    messages: Vec<Accepted>,
}

#[derive(Serialize)]
struct DeliveredMessages<'m> {
    messages: Vec<Delivered<'m>>,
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

#[derive(Serialize)]
struct Acknowledged {
    stale: Vec<String>,
}

#[derive(Serialize)]
struct Released {
    dead: usize,
}

#[derive(Serialize)]
struct Redriven {
    moved: usize,
}

#[derive(Serialize)]
struct QueuePage {
    cursor: String,
    queues: Vec<QueueReply>,
}

#[derive(Serialize)]
struct QueueReply {
    acknowledged: u64,
    dead: u64,
    leased: u64,
    name: String,
    sent: u64,
    waiting: u64,
}

/// Adds messages: all of them, or none.
///
/// # Operation
/// - Body [`Sending`]
/// - 200: messages: for each one its id, and duplicate if it was dropped.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 503: The queue is full, or the shard has no leader; nothing was changed.
/// - 504: The change may have happened.
///
/// # Parameters of all methods
/// - As for [`stats`]
async fn send(named: Named, body: JsonBody) -> Result<Json<AcceptedMessages>, Failure> {
    let queue = named.open().await?;
    let Sending { messages: Bounded(messages) } = body::read(&body, r#"{"messages": [{"body": "TEXT"}]}"#)?;
    let messages = messages.into_iter().map(JsonMessage::into_message).collect::<Result<Vec<_>, _>>()?;
    let accepted = |Sent { id, is_duplicate }| Accepted { id, duplicate: is_duplicate };
    Ok(Json(AcceptedMessages { messages: queue.send(messages).await?.into_iter().map(accepted).collect() }))
}

/// Leases the first visible messages.
///
/// # Operation
/// - Optional body [`Receiving`]
/// - 200 [`DeliveredMessages`]: messages, which may be empty. Each has id, receipt, attempt, sent_at_ms, and body or
///   body_base64.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
/// - 504: The change may have happened.
///
/// # Parameters of all methods
/// - As for [`stats`]
async fn receive(named: Named, body: JsonBody) -> Result<Response, Failure> {
    let queue = named.open().await?;
    let Receiving { count, lease_ms, wait_ms, dead } =
        body::read(&body, r#"{"count": 10, "wait_ms": 1000}"#)?;
    let (count, wait) = (count.unwrap_or(1), Duration::from_millis(wait_ms.unwrap_or(0)));
    let messages = match dead {
        true => queue.receive_dead(count, lease(lease_ms), wait).await?,
        false => queue.receive(count, lease(lease_ms), wait).await?,
    };
    let answer = Json(DeliveredMessages { messages: messages.iter().map(Delivered::of).collect() });
    Ok((Extension(MayWait(!wait.is_zero())), answer).into_response())
}

/// Deletes received messages.
///
/// # Operation
/// - Body [`Acknowledging`]
/// - 200: stale: the receipts that were skipped.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 409: A receipt was used already, or its lease has ended and its message has moved on; nothing was changed.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
/// - 504: The change may have happened.
///
/// # Parameters of all methods
/// - As for [`stats`]
async fn acknowledge(named: Named, body: JsonBody) -> Result<Json<Acknowledged>, Failure> {
    let queue = named.open().await?;
    let Acknowledging { receipts, skip_stale } = body::read(&body, RECEIPTS)?;
    let stale = queue.acknowledge_or_skip(parsed(&receipts.0)?, skip_stale).await?;
    Ok(Json(Acknowledged { stale: stale.iter().map(Receipt::to_string).collect() }))
}

/// Gives leases a new end.
///
/// # Operation
/// - Body [`Extending`]
/// - 200: The leases end lease_ms from now.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 409: A lease has ended, or a receipt was used already; nothing was changed.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
/// - 504: The change may have happened.
///
/// # Parameters of all methods
/// - As for [`stats`]
async fn extend(named: Named, body: JsonBody) -> Result<Json<Empty>, Failure> {
    let queue = named.open().await?;
    let Extending { receipts, lease_ms } = body::read(&body, RECEIPTS)?;
    queue.extend(parsed(&receipts.0)?, lease(lease_ms)).await?;
    Ok(Json(Empty {}))
}

/// Ends attempts as failed.
///
/// # Operation
/// - Body [`Releasing`]
/// - 200: dead: the number of messages that had no attempt left and became dead letters.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 409: A receipt was used already, or its lease has ended and its message has moved on; nothing was changed.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
/// - 504: The change may have happened.
///
/// # Parameters of all methods
/// - As for [`stats`]
async fn release(named: Named, body: JsonBody) -> Result<Json<Released>, Failure> {
    let queue = named.open().await?;
    let Releasing { receipts, delay_ms } = body::read(&body, RECEIPTS)?;
    let dead = queue.release(parsed(&receipts.0)?, Duration::from_millis(delay_ms.unwrap_or(0))).await?;
    Ok(Json(Released { dead }))
}

/// Sends the oldest dead letters back to their queue, with all their attempts.
///
/// # Operation
/// - Optional body [`Redriving`]
/// - 200: moved: their number.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
/// - 504: The change may have happened.
///
/// # Parameters of all methods
/// - As for [`stats`]
async fn redrive(named: Named, body: JsonBody) -> Result<Json<Redriven>, Failure> {
    let queue = named.open().await?;
    let Redriving { count } = body::read(&body, r#"{"count": 10}"#)?;
    Ok(Json(Redriven { moved: queue.redrive(count.unwrap_or(BATCH_MAX)).await? }))
}

/// Returns the counters of a queue.
///
/// # Operation
/// - 200: name, waiting, leased, dead, sent and acknowledged. All counters are 0 if the queue does not exist.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
///
/// # Parameters of all methods
/// - Path `name`: The name of the queue: 1 to 4096 bytes of text. Write a slash as %2F. `{ maxLength = 4096 }`
/// - Query `bucket`: A strong bucket. The first request creates queues. `{ default = "queues" }`
async fn stats(named: Named) -> Result<Json<QueueReply>, Failure> {
    let queue = named.open().await?;
    Ok(Json(described(&String::from_utf8_lossy(&queue.0.key), queue.stats().await?)))
}

/// Deletes a queue with all its messages.
///
/// # Operation
/// - 204: The queue does not exist any more.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
/// - 504: The change may have happened.
async fn delete(named: Named) -> Result<StatusCode, Failure> {
    let queue = named.open().await?;
    queue.delete().await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Lists one page of the queues of a bucket, with their counters.
///
/// # Operation
/// - Query `bucket`: A strong bucket. The first request creates queues. `{ default = "queues" }`
/// - Query `cursor`: The cursor of the previous response. `{ default = "0" }`
/// - 200: queues, and the next cursor. A page may be empty, and the cursor is 0 after the last one.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
async fn list(
    State(node): State<Node>,
    Parameters(query): Parameters<Query>,
) -> Result<Json<QueuePage>, Failure> {
    let bucket = http_bucket::<Queues>(&node, query.bucket.as_deref()).await?;
    let (queues, cursor) = list::page(&node, bucket, query.cursor).await?;
    let queues = queues.iter().map(|(name, stats)| described(name, *stats)).collect();
    // The cursor is text, as in the list of keys.
    Ok(Json(QueuePage { queues, cursor: cursor.to_string() }))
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

fn described(name: &str, Stats { waiting, leased, dead, sent, acknowledged }: Stats) -> QueueReply {
    QueueReply { name: name.to_owned(), waiting, leased, dead, sent, acknowledged }
}
