//! Receives whole HTTP request bodies before their routes run, and counts bodies in the node's memory for clients.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::StreamExt;
use slipring_model::limits;
use slipring_node::{ClientMemory, Held};

use super::failure::Failure;
use crate::body::{IncomingBody, until_sent};

/// The time limit for the rest of a refused body.
const REFUSED_TIME: Duration = Duration::from_secs(5);
/// The longest pause in the rest of a body that is too large.
const TOO_LARGE_PAUSE: Duration = Duration::from_millis(500);

/// A response of this size does not count, so that health checks succeed while the memory is full.
const FREE_BYTES: usize = 1024;

/// The bodies of these routes carry the largest value together with its key and its siblings.
const STEP_PATHS: [&str; 2] = ["/v1/backups/steps", "/v1/transfers/steps"];
/// The bodies below this path are streams, and their routes count their own memory.
const BLOBS_PATH: &str = "/v1/blobs/";

/// Runs a request with its whole body. Counts the bodies of the request and the response.
pub(super) async fn hold<F: Future<Output = Response>>(
    memory: &ClientMemory,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let memory = request.extensions().get().unwrap_or(memory).clone();
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if request.method() == Method::PUT && request.uri().path().starts_with(BLOBS_PATH) {
        return next(request).await;
    }
    let (head, body) = request.into_parts();
    let bytes_max = if STEP_PATHS.contains(&head.uri.path()) {
        limits::CELL_FRAME_BYTES_MAX
    } else {
        limits::VALUE_BYTES_MAX
    };
    let response = match receive(&memory, body, bytes_max).await {
        Ok((body, _held)) => next(Request::from_parts(head, Body::from(body))).await,
        Err(failure) => return failure.into_response(),
    };
    let bytes = response.body().size_hint().exact().and_then(|bytes| usize::try_from(bytes).ok());
    match memory.hold(bytes.filter(|bytes| *bytes > FREE_BYTES).unwrap_or(0)) {
        Ok(held) => until_sent(response, &memory, bytes.map(|_| Arc::new(held))),
        Err(refusal) if is_read => Failure::from(refusal).into_response(),
        // The request changed something, so its client gets the response in any case.
        Err(_) => until_sent(response, &memory, None),
    }
}

async fn receive(memory: &ClientMemory, body: Body, bytes_max: usize) -> Result<(Bytes, Held), Failure> {
    let too_large = |rest| {
        // The response does not wait, because a client may have announced bytes that it never sends.
        slipring_tasks::spawn(discard(rest, TOO_LARGE_PAUSE));
        let message = format!("the request body is larger than {bytes_max} bytes; nothing was changed");
        Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "invalid", message)
    };
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_large(body.into_data_stream()));
    }
    let mut incoming = IncomingBody::new(memory);
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk =
            chunk.map_err(|_| Failure::invalid("the request body ended early; nothing was changed"))?;
        if incoming.bytes().len() + chunk.len() > bytes_max {
            return Err(too_large(chunks));
        }
        if !incoming.add(chunk) {
            drop(incoming);
            discard(chunks, REFUSED_TIME).await;
            return Err(memory.refusal().into());
        }
    }
    Ok(incoming.whole())
}

/// Reads the rest of a refused body. Many clients read the response only after they have sent everything, and lose it if
/// the connection closes before.
async fn discard(mut chunks: BodyDataStream, pause_max: Duration) {
    let rest = async { while let Ok(Some(Ok(_))) = tokio::time::timeout(pause_max, chunks.next()).await {} };
    let _is_late = tokio::time::timeout(REFUSED_TIME, rest).await;
}
