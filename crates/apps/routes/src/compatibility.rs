//! HTTP routes and gRPC services that clients of older systems use, over the buckets `default` and `cache`.
//!
//! `docs/reference/other-systems.md` compares them with the originals.

mod cache;
mod dht;
mod kv;
mod local_entries;
mod members;
mod quorum;
mod registry;

use std::sync::{Arc, LazyLock};

use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use serde_json::value::RawValue;
use slipring_http::grpc::services_of;
use slipring_http::{Failure, Routes, bucket_of, erased, parse_json};
use slipring_kv::Found;
use slipring_model::Error;
use slipring_node::{CallOptions, Internals, Node};

use crate::kv::ttl::Ttl;
use crate::kv::{Condition, KV, Request, Response as Outcome};
use local_entries::LocalEntries;

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
const OPENAPI: &str = include_str!("compatibility/openapi.json");

/// The header of a response with the number of copies that had acknowledged a change. More may have stored it.
const ACKS: &str = "slipring-acks";

/// The descriptors of both gRPC services. Protobuf reads two messages in a row as their union.
static DESCRIPTORS: LazyLock<Vec<u8>> = LazyLock::new(|| [dht::DESCRIPTORS, registry::DESCRIPTORS].concat());

/// The routes.
pub(crate) fn routes(node: &Node) -> Routes {
    let local = Arc::new(LocalEntries::default());
    Internals::of(node).add_application(&local);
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
        .route("/peers", get(erased(members::peers)))
        .route_layer(Extension(local));
    let grpc = services_of(&DESCRIPTORS, vec![dht::table(node), registry::table(node)]);
    Routes { http, openapi: OPENAPI, grpc }
}

/// A key of a bucket, and the options of its request.
#[derive(Clone)]
struct Target<'n> {
    node: &'n Node,
    bucket: &'static str,
    key: Bytes,
    options: CallOptions,
}

impl Target<'_> {
    /// The number of acknowledgements that a change waits for.
    fn write_acks(&self) -> u8 {
        let layout = self.node.layout();
        let Some((bucket, entry)) = layout.bucket_named(self.bucket) else { return 0 };
        let copies = self.node.preference_list(bucket, &self.key).len();
        let usual = entry.policy.quorum(u8::try_from(copies).unwrap_or(u8::MAX)).w;
        // Raft always waits for a majority.
        self.options.write_acks.filter(|_| !entry.policy.is_strong()).unwrap_or(usual)
    }

    async fn read(self) -> Result<Option<Found>, Failure> {
        let Self { node, bucket, .. } = self;
        let Outcome::Value(found) = without_queue(node, bucket, self.call(Request::Get).await?)? else {
            return Err(Failure::wrong_response());
        };
        Ok(found)
    }

    async fn write(self, value: Bytes, ttl_ms: Option<u64>) -> Result<Acks, Failure> {
        let acks = Acks(self.write_acks());
        let Ttl { expiry, start_ms } = Ttl::start(self.node, ttl_ms);
        let condition = Condition::Always;
        let request = Request::Set { value, expiry, condition, returns_previous: false, seen: None };
        let bucket = bucket_of(self.node, self.bucket)?;
        let outcome = Internals::of(self.node)
            .call_with_ttl(&KV, bucket, self.key, request, self.options, start_ms)
            .await?;
        match crate::kv::strings::of_string(outcome)? {
            Outcome::Written { .. } => Ok(acks),
            _ => Err(Failure::wrong_response()),
        }
    }

    /// Returns `None` if the key had no value.
    async fn delete(self) -> Result<Option<Acks>, Failure> {
        let acks = Acks(self.write_acks());
        match self.call(Request::Delete { seen: None }).await? {
            Outcome::Written { done, .. } => Ok(done.then_some(acks)),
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

/// The number of copies that have acknowledged a change.
struct Acks(u8);

impl Acks {
    fn report(self, response: impl IntoResponse) -> Response {
        ([(ACKS, self.0.to_string())], response).into_response()
    }
}

/// Checks that a read has not found the internal value of a queue.
fn without_queue(node: &Node, bucket: &str, response: Outcome) -> Result<Outcome, Error> {
    if response.is_of_queue()
        && node.layout().bucket_named(bucket).is_some_and(|(_, entry)| entry.policy.is_strong())
    {
        return Err(crate::kv::strings::no_string());
    }
    Ok(response.into_value())
}

fn no_such_key() -> Failure {
    Failure::not_found("there is no such key")
}

/// The response with a value. Its type is JSON if the value is JSON.
fn typed(value: Bytes) -> Response {
    let is_json = parse_json::<&RawValue>(&value).is_ok();
    let kind = if is_json { "application/json" } else { "application/octet-stream" };
    ([(CONTENT_TYPE, kind)], value).into_response()
}
