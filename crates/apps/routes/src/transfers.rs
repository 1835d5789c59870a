//! The route through which `slipring export` reads records, and `slipring import` writes siblings and queues.
//!
//! Invariant: a request needs the same rights to its keys as any other read or write.

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::routing::post;
use slipring_http::{Failure, Routes, bucket_of, erased, grpc};
use slipring_interchange::native::{Content, Native, NodeRequest, Page, SavedQueue, Sibling};
use slipring_kv::{self as kv, Condition, Expiry, KV};
use slipring_model::{Error, ErrorKind, limits};
use slipring_node::{Internals, Node};
use slipring_queue::{self as queue, QUEUES};
use slipring_tasks::run_for;

use crate::target::Target;

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
const OPENAPI: &str = include_str!("transfers/openapi.json");

pub(crate) fn routes() -> Routes {
    let limit = DefaultBodyLimit::max(limits::FRAME_BYTES_MAX);
    let http = Router::new().route("/v1/transfers/steps", post(erased(step)).layer(limit));
    Routes { http, openapi: OPENAPI, grpc: grpc::Services::default() }
}

/// One step of an export or an import. Only these two commands know the form of the bodies.
///
/// # Operation
/// - 200: The answer to the step.
/// - 400: The body is no step.
async fn step(State(node): State<Node>, headers: HeaderMap, body: Bytes) -> Result<Bytes, Failure> {
    if headers.contains_key(header::ORIGIN) {
        let message = "a web page may send only application/json, and a step is none; use `slipring export` or `slipring import`";
        return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid", message));
    }
    let (bucket, request): (&str, NodeRequest) = run_for(body.len(), || postcard::from_bytes(&body))
        .map_err(|_| Failure::invalid("the node cannot read the request; use its release of slipring"))?;
    let bucket = bucket_of(&node, bucket)?;
    match request {
        NodeRequest::Read(from) => {
            let now_ms = node.wall_ms();
            let (page, forbidden_keys) = Internals::of(&node).export_page(bucket, from).await?;
            let page = Page { records: page.records, next: page.next, forbidden_keys, now_ms };
            Ok(postcard::to_vec(&page).expect("a page is plain data").into())
        }
        NodeRequest::Snapshot(bucket, step) => Ok(Internals::of(&node).snapshot_step(bucket, step).await?),
        NodeRequest::Write(Native { key, content }) => {
            let target = Target::new(&node, bucket, key);
            match content {
                Content::Siblings(siblings) => write_siblings(&target, siblings).await?,
                Content::Queue { saved, .. } => load_queue(&target, saved).await?,
            }
            Ok(Bytes::new())
        }
    }
}

async fn write_siblings(target: &Target, siblings: Vec<Sibling>) -> Result<(), Error> {
    for (index, Sibling { value, expires_at }) in siblings.into_iter().enumerate() {
        // The first write replaces all values, also those of an earlier attempt. The others have seen nothing, so they join it.
        let seen = (index > 0).then(Bytes::new);
        let expiry = expires_at.map_or(Expiry::Default, Expiry::At);
        let request = match value {
            Some(value) => kv::Request::Set {
                value,
                expiry,
                condition: Condition::Always,
                returns_previous: false,
                seen,
            },
            None => kv::Request::Delete { seen },
        };
        let response =
            target.node.call_shared(&KV, target.bucket, target.key.clone(), request, target.options).await?;
        if !matches!(response, kv::Response::Written { .. }) {
            let message = "the key cannot take another sibling; check that the bucket keeps siblings, and that no client writes to it";
            return Err(Error::new(ErrorKind::Conflict, message));
        }
    }
    Ok(())
}

async fn load_queue(target: &Target, saved: SavedQueue) -> Result<(), Error> {
    let request = queue::Request::Load(saved);
    request.check()?;
    match target.call(&QUEUES, request).await? {
        queue::Response::Refused(refusal) => Err(refusal.into()),
        _ => Ok(()),
    }
}
