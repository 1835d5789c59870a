//! Publish/subscribe: messages as JSON, and subscriptions as server-sent events.
//!
//! Source: the HTML standard, 9.2, for server-sent events.

use std::convert::Infallible;

use axum::extract::State;
use axum::response::Json;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures::Stream;
use futures::stream::unfold;
use serde::{Deserialize, Serialize};
use slipring_node::{Internals, Node, Received, Topic, TopicKind, next_permitted};

use super::base64;
use super::bytes_field::BytesField;
use super::disconnection::Disconnection;
use super::failure::Failure;
use super::json::JsonBody;
use super::key_path::KeyPath;
use super::parameters::Parameters;

/// A message to publish.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
enum Publication {
    /// Text.
    #[serde(rename = "message")]
    Text(String),
    /// Any bytes, in base64.
    #[serde(rename = "message_base64")]
    Bytes(String),
}

/// The parameters of a subscription.
#[derive(Deserialize)]
pub(super) struct Subscription {
    /// Whether the name in the path is a pattern.
    #[serde(default, deserialize_with = "slipring_input::field::boolean")]
    pattern: bool,
}

#[derive(Serialize)]
pub(super) struct Published {
    receivers: u64,
}

#[derive(Serialize)]
struct MessageEvent {
    #[serde(flatten)]
    channel: BytesField,
    #[serde(flatten)]
    message: BytesField,
}

/// Sends a message to all subscribers of a channel, on every node.
///
/// # Operation
/// - Tag: Channels
/// - Body [`Publication`]
/// - 200: The number of receivers.
pub(super) async fn publish(
    State(node): State<Node>,
    path: KeyPath,
    JsonBody(body): JsonBody,
) -> Result<Json<Published>, Failure> {
    let publication = serde_json::from_slice(&body)
        .map_err(|error| Failure::invalid(format!("the body must be {{\"message\": \"TEXT\"}}: {error}")))?;
    let message = match publication {
        Publication::Text(text) => text.into_bytes(),
        Publication::Bytes(text) => base64::decode(text.as_bytes())
            .ok_or_else(|| Failure::invalid("message_base64 is not base64; nothing was published"))?,
    };
    let topic = Topic { kind: TopicKind::Channel, name: path.key };
    let receivers = node.channels().publish(topic, message.into())?.count().await;
    Ok(Json(Published { receivers }))
}

/// Receives the messages of a channel as server-sent events. Each event is JSON with channel and message, or
/// message_base64 if the message is not text. The stream ends if the client is too slow.
///
/// # Operation
/// - Tag: Channels
/// - Query `pattern`: The name is a pattern, such as news.*. `{ type = "boolean", default = false }`
/// - 200 `text/event-stream`: The events.
///
/// # Parameters of all methods
/// - Path `key`: The name of the channel; any byte may be a %-escape. `{ maxLength = 4096 }`
/// - Query `key_encoding`: The encoding of the name in the path. `{ enum = ["text", "base64"], default = "text" }`
pub(super) async fn subscribe(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(Subscription { pattern }): Parameters<Subscription>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, Failure> {
    let kind = if pattern { TopicKind::Pattern } else { TopicKind::Channel };
    let topic = Topic { kind, name: path.key };
    let inbox = node.channels().subscribe(&[topic], Internals::of(&node).client_memory())?;
    let events = unfold((node, inbox), |(node, mut inbox)| async {
        let Some(Received { channel, message }) = next_permitted(&node, &mut inbox).await else {
            Disconnection::Subscriber.note("HTTP");
            return None;
        };
        let event = MessageEvent {
            channel: BytesField::new("channel", &channel),
            message: BytesField::new("message", &message),
        };
        let data = serde_json::to_string(&event).expect("an event is plain data");
        Some((Ok(Event::default().data(data)), (node, inbox)))
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}
