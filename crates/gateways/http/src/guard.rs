//! The guard in front of every route of the port, for HTTP and gRPC. A refused request reaches no handler.
//!
//! The guard refuses requests that a web page may have sent (`hosts`), and requests of reserve connections for anything
//! but health. It applies the rate and the write scope of the connection. It also ends request bodies that arrive too slowly.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::header::{AUTHORIZATION, CONNECTION};
use axum::http::{HeaderValue, Method, Request, StatusCode, Version};
use axum::response::{IntoResponse, Response};
use axum::{BoxError, Router};
use futures::future::BoxFuture;
use slipring_node::ConnectionRate;
use tokio::sync::watch;
use tower::Service;

use crate::{cors, grpc};

use super::access::ClientAddress;
use super::bodies::{Arrival, PacedBody, TrackedBody};
use super::connections::Connection;
use super::failure::Failure;
use super::hosts::{Foreign, Hosts};
use super::refusal::Asked;
use super::write_scope::{self, Verdict, WriteScope};

/// The paths that a connection in the reserve may request.
const HEALTH: [&str; 4] = ["/health", "/healthz", "/readyz", "/metrics"];
/// The begin of the paths of the health service of gRPC.
const GRPC_HEALTH: &str = "/grpc.health.";

/// Limits for reading the body of a refused request.
const REFUSED_BYTES_MAX: usize = 16 * 1024;
const REFUSED_TIME: Duration = Duration::from_secs(1);

/// The routes of one connection, guarded.
#[derive(Clone)]
pub(super) struct Guard {
    pub(super) router: Router,
    pub(super) hosts: Arc<Hosts>,
    pub(super) connection: Arc<Connection>,
    pub(super) rate: Option<Arc<ConnectionRate>>,
    pub(super) write_scope: WriteScope,
    /// The local address of the connection.
    pub(super) arrived: IpAddr,
    /// The address of the client.
    pub(super) client: IpAddr,
    pub(super) client_text: ClientAddress,
    pub(super) stopping: watch::Receiver<bool>,
}

impl Guard {
    /// The response to a request that the guard refuses, or answers itself.
    fn refusal<B>(&self, request: &Request<B>, verdict: Verdict) -> Option<Response> {
        let is_grpc = grpc::is_grpc(request.headers());
        let asked = (request.version(), request.uri(), request.headers());
        let is_allowed = || self.hosts.allowed_origin(request.headers()).is_some();
        let judged = match self.hosts.judge(asked, self.arrived) {
            Ok(()) | Err(Foreign::Page) if cors::is_preflight(request) && is_allowed() => {
                return Some(cors::permission());
            }
            Err(Foreign::Page) if request.headers().contains_key(AUTHORIZATION) && is_allowed() => Ok(()),
            Err(Foreign::Page) if is_link_to_dashboard(request) => Ok(()),
            judged => judged,
        };
        if let Err(foreign) = judged {
            let message = foreign.message();
            return Some(match is_grpc {
                true => grpc::forbidden(message),
                false => Failure::new(StatusCode::FORBIDDEN, "forbidden", message).into_response(),
            });
        }
        if self.connection.is_reserve() && !HEALTH.contains(&request.uri().path()) {
            let message =
                "all connections of the HTTP port are busy; retry later, or raise `connections` on this node";
            return Some(match is_grpc {
                true => grpc::overloaded(message),
                false => Failure::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", message).into_response(),
            });
        }
        if verdict == Verdict::Refused {
            return Some(match is_grpc {
                true => grpc::invalid(write_scope::REFUSAL).into_http(),
                false => Failure::invalid(write_scope::REFUSAL).into_response(),
            });
        }
        let (rate, path) = (self.rate.as_ref()?, request.uri().path());
        if HEALTH.contains(&path) || path.starts_with(GRPC_HEALTH) {
            return None;
        }
        let error = rate.count_request().err()?;
        Some(if is_grpc { grpc::overloaded(&error.message) } else { Failure::from(error).into_response() })
    }
}

impl<B> Service<Request<B>> for Guard
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let active = self.connection.begin_request();
        let origin = self.hosts.allowed_origin(request.headers()).cloned();
        let asked =
            Asked { client: self.client, method: request.method().clone(), uri: request.uri().clone() };
        let end = End { asked, origin, is_http1: request.version() < Version::HTTP_2, guard: self.clone() };
        let is_grpc = grpc::is_grpc(request.headers());
        let verdict = self.write_scope.judge(&request, is_grpc);
        if let Some(refusal) = self.refusal(&request, verdict) {
            let body = request.into_body();
            return Box::pin(async move {
                let is_whole = read_refused(body).await;
                Ok(end.mark(refusal, is_whole).map(|body| Body::new(TrackedBody { body, _request: active })))
            });
        }
        let arrival = Arrival::default();
        let request = request.map(|body| match body.is_end_stream() {
            true => {
                arrival.note_whole();
                Body::empty()
            }
            false => Body::new(PacedBody::new(body, arrival.clone())),
        });
        let mut request = request;
        request.extensions_mut().insert(self.client_text.clone());
        request.extensions_mut().insert(Arc::clone(&self.connection));
        let answering = self.router.call(request);
        let responding = async move {
            let answer = answering.await?;
            let answer = if arrival.is_late() && !is_grpc { too_late() } else { answer };
            let answer = end.mark(answer, arrival.is_whole());
            Ok(answer.map(|body| Body::new(TrackedBody { body, _request: active })))
        };
        if verdict == Verdict::NeedsGlobalBucket {
            Box::pin(write_scope::needing_global_bucket(responding))
        } else {
            Box::pin(responding)
        }
    }
}

/// Counts a refusal, and adds the last headers to a response.
struct End {
    asked: Asked,
    /// The origin of the page that may read it.
    origin: Option<HeaderValue>,
    is_http1: bool,
    guard: Guard,
}

impl End {
    /// Adds `Connection: close` to the last response, so that the client sends no other request on the connection.
    fn mark(&self, mut answer: Response, is_whole: bool) -> Response {
        self.asked.note(&answer);
        // After an unread body, the begin of the next request is unknown.
        let is_last = !is_whole || self.guard.connection.is_reserve() || *self.guard.stopping.borrow();
        if self.is_http1 && is_last {
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if self.guard.write_scope == WriteScope::Global {
            answer.headers_mut().insert(write_scope::GLOBAL_WRITES_HEADER, HeaderValue::from_static("?1"));
        }
        if let Some(origin) = &self.origin {
            cors::share(&mut answer, origin.clone());
        }
        answer
    }
}

/// Reads a small body of a refused request. If the connection closed while the client still sends, the client might
/// never read the response. Returns whether the whole body was read.
async fn read_refused<B>(body: B) -> bool
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    if body.is_end_stream() {
        return true;
    }
    let taken = axum::body::to_bytes(Body::new(body), REFUSED_BYTES_MAX);
    tokio::time::timeout(REFUSED_TIME, taken).await.is_ok_and(|taken| taken.is_ok())
}

fn too_late() -> Response {
    let message = "the request body arrived too slowly; nothing was changed, send the request again";
    Failure::new(StatusCode::REQUEST_TIMEOUT, "invalid", message).into_response()
}

/// Whether a browser opens the dashboard in a window of its own. The page that has the link cannot read that window, and the
/// response is the same on every node.
fn is_link_to_dashboard<B>(request: &Request<B>) -> bool {
    let has = |name: &str, value: &str| {
        request.headers().get_all(name).iter().map(HeaderValue::as_bytes).eq([value.as_bytes()])
    };
    request.method() == Method::GET
        && request.uri().path() == "/"
        && has("sec-fetch-mode", "navigate")
        && has("sec-fetch-dest", "document")
}
