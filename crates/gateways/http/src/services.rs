//! Requests of any service, as JSON.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use slipring_node::Node;

use super::buckets::bucket_of;
use super::call_options::Options;
use super::failure::Failure;
use super::json::JsonBody;
use super::key_path::KeyPath;

/// Runs the request in the body. The response of the service is the response's body.
pub(super) async fn call(
    State(node): State<Node>,
    path: KeyPath,
    Options(options): Options,
    JsonBody(request): JsonBody,
) -> Result<Response, Failure> {
    node.bucket_for(&path.service, &path.bucket).await?;
    let at = (bucket_of(&node, &path.bucket)?, path.key);
    let response = node.call_json(&path.service, at, &request, options).await?;
    Ok(([("content-type", "application/json")], response).into_response())
}
