//! The HTTP route for transactions with conditions.

mod body;

use axum::Router;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::post;
use serde::Serialize;
use slipring_coordination::txn::{Found, Outcome, Reply, Request, TXN};
use slipring_http::{BytesField, Failure, JsonBody, Options, bucket_of, erased};
use slipring_model::Error;
use slipring_node::Node;
use slipring_tasks::run_for;

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
pub(super) const OPENAPI: &str = include_str!("http/openapi.json");

pub(super) fn router() -> Router<Node> {
    Router::new().route("/v1/txn/{bucket}", post(erased(run)))
}

#[derive(Serialize)]
struct TxnReply {
    results: Vec<OperationResult>,
    revision: u64,
    succeeded: bool,
}

/// The result of one operation.
#[derive(Serialize)]
#[serde(untagged)]
enum OperationResult {
    Get {
        #[serde(skip_serializing_if = "Option::is_none")]
        expires_at_ms: Option<u64>,
        found: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
        #[serde(flatten)]
        value: Option<BytesField>,
    },
    Put {},
    Delete {
        deleted: bool,
    },
    Add {
        sum: i64,
    },
}

/// Checks conditions, and runs one of two lists of operations on keys of a strong bucket.
///
/// # Operation
/// - Tag: Keys
/// - Body [`body::Body`]
/// - 200 [`TxnReply`]: One branch has run. succeeded tells whether it was then, revision is that of the shard at the
///   end (across shards: that of the first key's shard before), and results has one object for each operation. That of get has found, value or value_base64, revision and
///   expires_at_ms; that of delete has deleted; that of add has sum.
/// - 400: Nothing was changed: the bucket is not strong, an addition is impossible, or
///   the transaction is invalid.
/// - 404: No such bucket.
/// - 413: The body is larger than 64 MiB.
/// - 503: Nothing was changed.
/// - 504: The transaction may have run.
///
/// # Parameters of all methods
/// - Path `bucket`: A strong bucket. `{ example = "default" }`
/// - Query `read_acks`: As Slipring-Read-Acks. `{ type = "integer", minimum = 1, maximum = 7 }`
/// - Query `timeout_ms`: As Slipring-Timeout-Ms. `{ type = "integer", minimum = 1 }`
/// - Header `Slipring-Read-Acks`: 1 asks for a local read, which may be stale. Only for a transaction in which every
///   operation is get. `{ type = "integer", minimum = 1 }`
/// - Header `Slipring-Timeout-Ms`: `{ type = "integer", minimum = 1 }`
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
    let results = results.iter().map(result).collect();
    let body = TxnReply { results, revision: *revision, succeeded: *succeeded };
    Json(body).into_response()
}

fn result(reply: &Reply) -> OperationResult {
    match reply {
        Reply::Value(Some(Found { value, expires_at, revision })) => OperationResult::Get {
            expires_at_ms: *expires_at,
            found: true,
            revision: *revision,
            value: Some(BytesField::new("value", value)),
        },
        Reply::Value(None) => {
            OperationResult::Get { expires_at_ms: None, found: false, revision: Some(0), value: None }
        }
        Reply::Deleted(deleted) => OperationResult::Delete { deleted: *deleted },
        Reply::Sum(sum) => OperationResult::Add { sum: *sum },
        // `Stored` has no data.
        _ => OperationResult::Put {},
    }
}
