//! Publish/subscribe: messages as JSON, and subscriptions as server-sent events.
//!
//! Source: the HTML standard, 9.2, for server-sent events.

use std::convert::Infallible;

use axum::extract::State;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Json};
use futures::Stream;
use futures::stream::unfold;
use serde::Deserialize;
use serde_json::{Value, json};
use slipring_node::{Node, Received, Topic, TopicKind};

use super::base64;
use super::bytes_field::bytes_field;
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

pub(super) async fn publish(
    State(node): State<Node>,
    path: KeyPath,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, Failure> {
    let publication = serde_json::from_slice(&body)
        .map_err(|error| Failure::invalid(format!("the body must be {{\"message\": \"TEXT\"}}: {error}")))?;
    let message = match publication {
        Publication::Text(text) => text.into_bytes(),
        Publication::Bytes(text) => base64::decode(text.as_bytes())
            .ok_or_else(|| Failure::invalid("message_base64 is not base64; nothing was published"))?,
    };
    let topic = Topic { kind: TopicKind::Channel, name: path.key };
    let receivers = node.channels().publish(topic, message.into())?.count().await;
    Ok(Json(json!({ "receivers": receivers })))
}

pub(super) async fn subscribe(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(Subscription { pattern }): Parameters<Subscription>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, Failure> {
    let kind = if pattern { TopicKind::Pattern } else { TopicKind::Channel };
    let topic = Topic { kind, name: path.key };
    let inbox = node.channels().subscribe(&[topic], node.client_memory())?;
    let events = unfold(inbox, |mut inbox| async {
        let Some(Received { channel, message }) = inbox.next().await else {
            Disconnection::Subscriber.note("HTTP");
            return None;
        };
        let fields = [bytes_field("channel", &channel), bytes_field("message", &message)];
        let data = Value::Object(fields.into_iter().collect());
        Some((Ok(Event::default().data(data.to_string())), inbox))
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}
