//! HTTP routes that clients of older systems use, over the buckets `default` and `cache`.
//!
//! `docs/use/other-systems.md` compares them with the originals.

mod cache;
mod kv;
mod members;

use axum::Router;
use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde_json::value::RawValue;
use slipring_http::{Failure, Routes, bucket_of, erased, grpc, parse_json};
use slipring_node::{CallOptions, Node};

use crate::kv::ttl::Ttl;
use crate::kv::{Condition, KV, Request, Response as Outcome};

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
const OPENAPI: &str = include_str!("compatibility/openapi.json");

/// The routes.
pub(crate) fn routes() -> Routes {
    let http = Router::new()
        .route("/cache/members", get(erased(members::of_cache)))
        .route(
            "/cache/{*key}",
            get(erased(cache::read)).put(erased(cache::write)).delete(erased(cache::delete)),
        )
        .route("/clusters", get(erased(members::clusters)))
        .route("/kv", post(erased(kv::create)))
        .route(
            "/kv/{*key}",
            get(erased(kv::read)).post(erased(kv::write)).put(erased(kv::write)).delete(erased(kv::delete)),
        )
        .route("/peers", get(erased(members::peers)));
    Routes { http, openapi: OPENAPI, grpc: grpc::Services::default() }
}

/// A key of a bucket, and the options of its request.
struct Target<'n> {
    node: &'n Node,
    bucket: &'static str,
    key: Bytes,
    options: CallOptions,
}

impl Target<'_> {
    async fn read(self) -> Result<Bytes, Failure> {
        let Outcome::Value(found) = self.call(Request::Get).await? else {
            return Err(Failure::wrong_response());
        };
        Ok(found.ok_or_else(|| Failure::not_found("there is no such key"))?.value)
    }

    async fn write(self, value: Bytes, ttl_ms: Option<u64>) -> Result<(), Failure> {
        let Ttl { expiry, start_ms } = Ttl::start(self.node, ttl_ms);
        let condition = Condition::Always;
        let request = Request::Set { value, expiry, condition, returns_previous: false, seen: None };
        let bucket = bucket_of(self.node, self.bucket)?;
        let outcome = self.node.call_with_ttl(&KV, bucket, self.key, request, self.options, start_ms).await?;
        match crate::kv::strings::of_string(outcome)? {
            Outcome::Written { .. } => Ok(()),
            _ => Err(Failure::wrong_response()),
        }
    }

    async fn delete(self) -> Result<(), Failure> {
        match self.call(Request::Delete { seen: None }).await? {
            Outcome::Written { done: true, .. } => Ok(()),
            Outcome::Written { done: false, .. } => Err(Failure::not_found("there is no such key")),
            _ => Err(Failure::wrong_response()),
        }
    }

    async fn call(self, request: Request) -> Result<Outcome, Failure> {
        let bucket = bucket_of(self.node, self.bucket)?;
        Ok(crate::kv::strings::of_string(
            self.node.call_shared(&KV, bucket, self.key, request, self.options).await?,
        )?)
    }
}

/// The response with a value. Its type is JSON if the value is JSON.
fn typed(value: Bytes) -> Response {
    let is_json = parse_json::<&RawValue>(&value).is_ok();
    let kind = if is_json { "application/json" } else { "application/octet-stream" };
    ([(CONTENT_TYPE, kind)], value).into_response()
}
