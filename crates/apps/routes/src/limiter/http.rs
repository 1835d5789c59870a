//! The HTTP route of the rate limiter.

use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::post;
use serde::{Deserialize, Serialize};
use slipring_http::{Failure, JsonBody, KeyPath, Parameters, bucket_of, erased};
use slipring_model::BucketId;
use slipring_node::{CallOptions, Internals, Node};
use slipring_service::Service;

use super::{DecidedBy, Decision, LIMITER, Limiter, Question, Rate, Request, Rule, decide};

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
pub(super) const OPENAPI: &str = include_str!("http/openapi.json");

pub(super) fn router() -> Router<Node> {
    Router::new().route("/v1/limits/{*key}", post(erased(take)).delete(erased(reset)))
}

/// The query parameters.
#[derive(Deserialize)]
struct Place {
    bucket: Option<String>,
}

/// A question in JSON.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    /// The requests in each period, such as 100/1m. `{ pattern = "^[0-9]+/[0-9]*(ms|s|m|h|d)$" }`
    rate: String,
    /// The most requests at once, for bucket only. By default those of one period. `{ minimum = 1 }`
    burst: Option<u64>,
    /// bucket: burst requests at once, and then the rate. window: no span of one period has more requests than the
    /// rate. `{ default = "bucket" }`
    #[serde(default)]
    algorithm: Algorithm,
    /// The requests to count. 0 only returns the state, and a negative number returns requests. `{ default = 1 }`
    #[serde(default = "one")]
    take: i64,
    /// If too few replicas can be reached, one replica decides alone; without any, the requests pass. By default the
    /// response is 503.
    #[serde(default)]
    fail_open: bool,
    /// A refusal has the status 429 instead of 200.
    #[serde(default)]
    use_status: bool,
    /// The time limit. The limit of the node applies as well. `{ minimum = 1 }`
    #[serde(default, deserialize_with = "slipring_input::field::milliseconds")]
    timeout_ms: Option<u64>,
}

#[derive(Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Algorithm {
    #[default]
    Bucket,
    Window,
}

fn one() -> i64 {
    1
}

#[derive(Serialize)]
struct DecisionReply {
    allowed: bool,
    decided_by: &'static str,
    limit: u64,
    over_admission_max: Option<u64>,
    remaining: u64,
    reset_after_ms: u64,
    retry_after_ms: Option<u64>,
}

/// Counts requests for a key if a rule allows all of them.
///
/// # Operation
/// - Body [`Body`]
/// - 200 [`DecisionReply`]: The decision. decided_by is quorum, one_replica or no_replica. over_admission_max is the
///   most requests beyond the rule that can pass in one period while nodes fail; null if there is no bound.
/// - Response header `RateLimit-Limit`: The most requests at once. `{ type = "integer" }`
/// - Response header `RateLimit-Remaining`: The requests that would be allowed now. `{ type = "integer" }`
/// - Response header `RateLimit-Reset`: The seconds until the whole limit is available again. `{ type = "integer" }`
/// - 400: The body is invalid.
/// - 404: No such bucket.
/// - 429 [`DecisionReply`]: Refused, if the body asks for this status. Retry-After has the seconds after which the same
///   requests would be allowed.
/// - 503: Too few replicas answered; nothing was counted.
/// - 504: The requests may have been counted.
///
/// # Parameters of all methods
/// - Path `key`: 1 to 4096 bytes, such as login/ada, which may include slashes; any byte may be a %-escape.
///   `{ maxLength = 4096 }`
/// - Query `key_encoding`: The encoding of the key in the path. `{ enum = ["text", "base64"], default = "text" }`
/// - Query `bucket`: A bucket of the service limiter. The first request creates limits. `{ default = "limits" }`
async fn take(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(place): Parameters<Place>,
    JsonBody(body): JsonBody,
) -> Result<Response, Failure> {
    let body: Body = serde_json::from_slice(&body).map_err(|error| {
        Failure::invalid(format!("the body must be like {{\"rate\": \"100/1m\"}}: {error}"))
    })?;
    let rate: Rate = body.rate.parse().map_err(Failure::invalid)?;
    let rule = Rule::new(rate, body.burst, body.algorithm == Algorithm::Window).map_err(Failure::invalid)?;
    let question = Question {
        bucket: bucket(&node, place).await?,
        key: path.key,
        rule,
        count: body.take,
        fails_open: body.fail_open,
        timeout: body.timeout_ms.map(Duration::from_millis),
    };
    Ok(response(decide(&node, question).await?, body.use_status))
}

/// Forgets the requests that were counted for a key.
///
/// # Operation
/// - 204: The key has no requests.
/// - 404: No such bucket.
/// - 503: Too few replicas answered.
/// - 504: The requests may be forgotten.
async fn reset(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(place): Parameters<Place>,
) -> Result<StatusCode, Failure> {
    let bucket = bucket(&node, place).await?;
    node.call(&LIMITER, bucket, path.key, Request::Reset, CallOptions::default()).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn bucket(node: &Node, Place { bucket }: Place) -> Result<BucketId, Failure> {
    let name = bucket.as_deref().unwrap_or(Limiter::OWN_BUCKET);
    Internals::of(node).bucket_for(Limiter::NAME, name).await?;
    bucket_of(node, name)
}

fn response(decision: Decision, uses_status: bool) -> Response {
    let Decision { verdict, decided_by, over_admission_max } = decision;
    let decided_by = match decided_by {
        DecidedBy::Quorum => "quorum",
        DecidedBy::OneReplica => "one_replica",
        DecidedBy::NoReplica => "no_replica",
    };
    let body = DecisionReply {
        allowed: verdict.is_allowed,
        limit: verdict.limit,
        remaining: verdict.remaining,
        retry_after_ms: verdict.retry_after_ms,
        reset_after_ms: verdict.reset_after_ms,
        decided_by,
        over_admission_max,
    };
    let is_refusal = uses_status && !verdict.is_allowed;
    let status = if is_refusal { StatusCode::TOO_MANY_REQUESTS } else { StatusCode::OK };
    let retry_after_ms = verdict.retry_after_ms.filter(|_| is_refusal);
    let headers = [
        ("ratelimit-limit", Some(verdict.limit)),
        ("ratelimit-remaining", Some(verdict.remaining)),
        ("ratelimit-reset", Some(verdict.reset_after_ms.div_ceil(1_000))),
        ("retry-after", retry_after_ms.map(|ms| ms.div_ceil(1_000))),
    ];
    let mut response = (status, Json(body)).into_response();
    for (name, number) in headers {
        if let Some(number) = number {
            response.headers_mut().insert(name, number.into());
        }
    }
    response
}

#[cfg(test)]
mod tests {
    #[test]
    fn openapi_document_describes_every_field() {
        let document: serde_json::Value = serde_json::from_str(super::OPENAPI).expect("JSON");
        let content = "/paths/~1v1~1limits~1{key}/post/requestBody/content/application~1json";
        let properties = document.pointer(&format!("{content}/schema/properties")).expect("the body");
        let mut body = properties.as_object().expect("fields").clone();
        // Only `rate` has no default, and a window has no burst.
        body.retain(|name, _| !["rate", "burst"].contains(&&**name));
        let fields = body.iter().map(|(name, field)| {
            let value = field.get("default").or(field.get("minimum")).expect("a value");
            (name.clone(), value.clone())
        });
        let mut example: serde_json::Map<_, _> = fields.collect();
        example.insert("rate".to_owned(), "5/s".into());
        let read =
            serde_json::from_value::<super::Body>(example.into()).expect("the route knows every field");
        assert_eq!((read.take, read.timeout_ms, read.fail_open), (1, Some(1), false));
    }
}
