//! Measures requests for the histograms of the node, and begins their traces. Reviews writes that have waited through a pause.

use axum::extract::{MatchedPath, Request};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use slipring_node::{Gateway, Internals, Node, RequestGroup};
use tokio::time::Instant;
use tonic::Code;

use crate::failure::Failure;
use crate::{findings, grpc, pauses};

/// The beginnings of paths that concern no stored data, or take as long as their size needs.
const OTHER_PATHS: [&str; 8] = [
    "/v1/blobs",
    "/v1/credits",
    "/v1/cluster",
    "/v1/layout",
    "/v1/channels",
    "/dashboard/",
    "/explorer",
    "/openapi.json",
];
const OTHER_SERVICES: [&str; 2] = ["/slipring.v1.Cluster/", "/slipring.v1.Channels/"];
/// The first words of gRPC methods that only read.
const READING_METHODS: [&str; 4] = ["Get", "List", "Scan", "Watch"];

/// An extension of a response: whether its client has asked to wait for an event, such as a message.
///
/// The duration of such a request says nothing about the node, so it counts neither as a read nor as a write.
#[derive(Clone, Copy, Debug)]
pub struct MayWait(pub bool);

/// Measures a request to an HTTP route.
pub(super) async fn measure_http<F: Future<Output = Response>>(
    node: &Node,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let path = request.uri().path();
    let group = match *request.method() {
        _ if path == "/" || OTHER_PATHS.iter().any(|start| path.starts_with(start)) => RequestGroup::Other,
        // An open dashboard asks for this all the time.
        Method::GET if path == "/v1/federation" => RequestGroup::Other,
        // Its commands count as those of a Redis client.
        Method::POST if path.starts_with("/v1/inspect/") => RequestGroup::Other,
        Method::GET | Method::HEAD => RequestGroup::Read,
        _ => RequestGroup::Write,
    };
    measure(node, (Gateway::Http, group), request, next).await
}

/// Measures a call of a gRPC method.
pub(super) async fn measure_grpc<F: Future<Output = Response>>(
    node: &Node,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let path = request.uri().path();
    let method = path.rsplit('/').next().unwrap_or_default();
    let group = match READING_METHODS.iter().any(|word| method.starts_with(word)) {
        _ if OTHER_SERVICES.iter().any(|start| path.starts_with(start)) => RequestGroup::Other,
        true => RequestGroup::Read,
        false => RequestGroup::Write,
    };
    measure(node, (Gateway::Grpc, group), request, next).await
}

async fn measure<F: Future<Output = Response>>(
    node: &Node,
    of: (Gateway, RequestGroup),
    mut request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    if of.1 == RequestGroup::Write && Internals::of(node).is_waking() {
        request = match Box::pin(pauses::review(node, request)).await {
            Ok(request) => request,
            Err(error) if of.0 == Gateway::Grpc => return grpc::failed(error).into_http(),
            Err(error) => return Failure::from(error).into_response(),
        };
    }
    let began = Instant::now();
    let caller = request.headers().get("traceparent").and_then(|header| header.to_str().ok());
    let span = Internals::of(node).traces().begin_request(caller, || name(of.0, &request));
    let handle = async {
        match span {
            None => next(request).await,
            Some(mut span) => {
                let response = span.within(next(request)).await;
                if let Some(reason) = failure(response.status(), response.headers()) {
                    span.fail(reason);
                }
                response
            }
        }
    };
    let (response, findings) = findings::collect(handle).await;
    let group =
        if matches!(response.extensions().get(), Some(MayWait(true))) { RequestGroup::Other } else { of.1 };
    let took = began.elapsed();
    Internals::of(node).durations().add((of.0, group), took);
    if let Some(bucket) = findings.bucket {
        let counters = Internals::of(node).bucket_counters(bucket);
        if group != RequestGroup::Other {
            counters.add_command(took);
        }
        if let Some(class) = findings.error {
            counters.add_error(class);
        }
    }
    response
}

/// The name of a span: the route without the values of its parameters, or the gRPC method.
fn name(gateway: Gateway, request: &Request) -> String {
    if gateway == Gateway::Grpc {
        return request.uri().path().trim_start_matches('/').to_owned();
    }
    let route = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    format!("{} {route}", request.method())
}

/// The reason why the node has not done a valid request.
fn failure(status: StatusCode, headers: &HeaderMap) -> Option<String> {
    if status.is_server_error() {
        return Some(status.to_string());
    }
    let code = Code::from_bytes(headers.get("grpc-status")?.as_bytes());
    let is_of_node = matches!(
        code,
        Code::Unknown | Code::DeadlineExceeded | Code::Internal | Code::Unavailable | Code::DataLoss
    );
    is_of_node.then(|| code.to_string())
}
