//! Writes that may have waited in their socket through a pause of the node.
//!
//! Such a write could replace a newer one. Only the single node of a cluster runs it, and only if its client still waits.

use std::sync::Arc;

use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::Request;
use axum::http::Version;
use slipring_model::Error;
use slipring_node::{Internals, Node, STALL_TICK};

use crate::connections::Connection;

/// The largest body behind which the node looks for the end of the connection. No budget counts these bytes yet.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// Returns a write that has arrived just after a pause, if it may run.
pub(super) async fn review(node: &Node, request: Request) -> Result<Request, Error> {
    let stalls = Internals::of(node).stalls();
    let before = stalls.counts();
    let (head, mut body) = request.into_parts();
    let Some(connection) = head.extensions.get::<Arc<Connection>>().filter(|_| stalls.is_only_node()) else {
        return Err(stalls.refuse());
    };
    // HTTP/1 reads on only after the body.
    if head.version < Version::HTTP_2 && !body.is_end_stream() {
        body = Body::from(to_bytes(body, BODY_BYTES_MAX).await.map_err(|_| stalls.refuse())?);
    }
    // The server drops this future if it finds that the client has closed the connection, or has reset the stream.
    tokio::time::sleep(STALL_TICK).await;
    if !connection.is_drained() || stalls.counts() != before {
        return Err(stalls.refuse());
    }
    Ok(Request::from_parts(head, body))
}
