//! Requests of any service, as JSON.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use slipring_node::{Internals, Node};

use super::buckets::bucket_of;
use super::call_options::Options;
use super::failure::Failure;
use super::json::JsonBody;
use super::key_path::KeyPath;

/// Runs one request of a service on a key.
///
/// # Operation
/// - Tag: Services
/// - Body `application/json`: The request. The service defines its fields.
/// - 200 `application/json`: The response of the service.
/// - 400: The body is no request of the service, or the node does not run the service.
/// - 503: Nothing was done.
/// - 504: The request may have been run.
///
/// # Parameters of all methods
/// - Path `service`
/// - Path `bucket`: A bucket of the service. The first request creates the service's own bucket.
/// - Path `key`: 1 to 4096 bytes, which may include slashes; any byte may be a %-escape. `{ maxLength = 4096 }`
/// - Query `key_encoding`: The encoding of the key in the path. `{ enum = ["text", "base64"], default = "text" }`
/// - Query `read_acks`: As Slipring-Read-Acks. `{ type = "integer", minimum = 1, maximum = 7 }`
/// - Query `write_acks`: As Slipring-Write-Acks. `{ type = "integer", minimum = 1, maximum = 7 }`
/// - Query `timeout_ms`: As Slipring-Timeout-Ms. `{ type = "integer", minimum = 1 }`
/// - Header `Slipring-Read-Acks`: The number of replicas that must answer a read, instead of the bucket's.
///   `{ type = "integer", minimum = 1 }`
/// - Header `Slipring-Write-Acks`: The number of replicas that must acknowledge a write, instead of the bucket's.
///   `{ type = "integer", minimum = 1 }`
/// - Header `Slipring-Timeout-Ms`: `{ type = "integer", minimum = 1 }`
pub(super) async fn call(
    State(node): State<Node>,
    path: KeyPath,
    Options(options): Options,
    JsonBody(request): JsonBody,
) -> Result<Response, Failure> {
    Internals::of(&node).bucket_for(&path.service, &path.bucket).await?;
    let at = (bucket_of(&node, &path.bucket)?, path.key);
    let response = node.call_json(&path.service, at, &request, options).await?;
    Ok(([("content-type", "application/json")], response).into_response())
}
