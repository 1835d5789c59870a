//! The HTTP route for transactions with conditions.

mod body;

use axum::Router;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::post;
use serde_json::{Map, Value, json};
use slipring_http::{Failure, JsonBody, Options, bucket_of, bytes_field, erased};
use slipring_model::Error;
use slipring_node::Node;
use slipring_tasks::run_for;
use slipring_txn::{Found, Outcome, Reply, Request, TXN};

/// The description of the route, in OpenAPI 3.1.
pub(super) const OPENAPI: &str = include_str!("http/openapi.json");

pub(super) fn router() -> Router<Node> {
    Router::new().route("/v1/txn/{bucket}", post(erased(run)))
}

async fn run(
    State(node): State<Node>,
    Path(bucket): Path<String>,
    Options(options): Options,
    JsonBody(body): JsonBody,
) -> Result<Response, Failure> {
    let bucket = bucket_of(&node, &bucket)?;
    let (key, request) = Request::of(run_for(body.len(), || body::parse(&body))?).map_err(Error::from)?;
    let outcome = node.call_shared(&TXN, bucket, key, request, options).await?.map_err(Error::from)?;
    Ok(run_for(outcome.bytes(), || response(&outcome)))
}

fn response(Outcome { succeeded, revision, results }: &Outcome) -> Response {
    let mut body = Map::new();
    body.insert("succeeded".to_owned(), (*succeeded).into());
    body.insert("revision".to_owned(), (*revision).into());
    body.insert("results".to_owned(), results.iter().map(result).collect());
    Json(body).into_response()
}

fn result(reply: &Reply) -> Value {
    match reply {
        Reply::Value(Some(Found { value, expires_at, revision })) => {
            let mut fields = Map::from_iter([("found".to_owned(), true.into()), bytes_field("value", value)]);
            fields.extend(revision.map(|revision| ("revision".to_owned(), revision.into())));
            fields.extend(expires_at.map(|at| ("expires_at_ms".to_owned(), at.into())));
            fields.into()
        }
        Reply::Value(None) => json!({ "found": false, "revision": 0 }),
        Reply::Stored => json!({}),
        Reply::Deleted(deleted) => json!({ "deleted": deleted }),
        Reply::Sum(sum) => json!({ "sum": sum }),
    }
}
