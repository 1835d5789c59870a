//! The HTTP route of the rate limiter.

use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::post;
use serde::Deserialize;
use serde_json::json;
use slipring_http::{Failure, JsonBody, KeyPath, Parameters, bucket_of, erased};
use slipring_model::BucketId;
use slipring_node::{CallOptions, Node};
use slipring_service::Service;

use super::{DecidedBy, Decision, LIMITER, Limiter, Question, Rate, Request, Rule, decide};

/// The description of the routes, in OpenAPI 3.1.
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
    rate: String,
    burst: Option<u64>,
    #[serde(default)]
    algorithm: Algorithm,
    #[serde(default = "one")]
    take: i64,
    #[serde(default)]
    fail_open: bool,
    /// Whether a refusal has the status 429 instead of 200.
    #[serde(default)]
    use_status: bool,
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
    node.bucket_for(Limiter::NAME, name).await?;
    bucket_of(node, name)
}

fn response(decision: Decision, uses_status: bool) -> Response {
    let Decision { verdict, decided_by, over_admission_max } = decision;
    let decided_by = match decided_by {
        DecidedBy::Quorum => "quorum",
        DecidedBy::OneReplica => "one_replica",
        DecidedBy::NoReplica => "no_replica",
    };
    let body = json!({
        "allowed": verdict.is_allowed,
        "limit": verdict.limit,
        "remaining": verdict.remaining,
        "retry_after_ms": verdict.retry_after_ms,
        "reset_after_ms": verdict.reset_after_ms,
        "decided_by": decided_by,
        "over_admission_max": over_admission_max,
    });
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
