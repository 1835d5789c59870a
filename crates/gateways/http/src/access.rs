//! The user of each HTTP and gRPC request.
//!
//! Each request runs for its caller, and the functions of the node check the permissions of that caller. This also
//! applies to the rest of a response that is sent later. A response without an end, such as a subscription, ends when
//! its user changes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;
use http_body::{Frame, SizeHint};
use slipring_model::Error;
use slipring_node::accounts::{Caller, LoginError, Right, User, check, with_caller, with_caller_now};
use slipring_node::{Internals, Node, Seat};
use tokio::time::timeout;

use super::disconnection::Disconnection;
use super::failure::Failure;
use crate::{base64, dashboard, grpc};

/// The paths that need no login: they tell nothing about data or members.
const OPEN: [&str; 6] = ["/", "/explorer", "/health", "/healthz", "/openapi.json", "/readyz"];
/// The begin of the paths of gRPC services that need no login: health and reflection.
const OPEN_SERVICES: &str = "/grpc.";
/// With this header, the dashboard disowns a login that the browser has added. The page could omit that login only together with
/// the client's certificate and the cookies of a proxy.
const ANONYMOUS: &str = "x-slipring-anonymous";

/// The longest time between two checks whether a token has ended, as clocks may be set.
const EXPIRY_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The address of the client, as an extension of its requests.
#[derive(Clone, Debug)]
pub(super) struct ClientAddress(pub(super) Arc<str>);

/// Runs a request for the user that its `Authorization` names, or for the user `default`.
pub(super) async fn identify(State(node): State<Node>, mut request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let is_open =
        OPEN.contains(&path) || path.starts_with(OPEN_SERVICES) || path.starts_with(dashboard::FOLDER);
    let is_grpc = grpc::is_grpc(request.headers());
    let address =
        request.extensions().get().map_or_else(Arc::default, |ClientAddress(address)| Arc::clone(address));
    let caller = match log_in(&node, request.headers(), &address).await {
        Ok(Some(caller)) => caller,
        // Without permissions.
        Ok(None) | Err(_) if is_open => Caller::of(&Arc::new(User::default())),
        Ok(None) => {
            return refusal(
                request.headers(),
                "this node needs a user: send its name and password, or a token",
            );
        }
        Err(error @ LoginError::Busy) if is_grpc => return grpc::overloaded(&error.to_string()),
        Err(error @ LoginError::Busy) => {
            return Failure::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", error.to_string())
                .into_response();
        }
        Err(error) => return refusal(request.headers(), &error.to_string()),
    };
    let seat = match if is_open { Ok(None) } else { admit(&node, &caller, &mut request) } {
        Ok(seat) => seat,
        Err(error) if is_grpc => return grpc::overloaded(&error.message),
        Err(error) => return Failure::from(error).into_response(),
    };
    let mut response = with_caller(caller.clone(), next.run(request)).await;
    // A browser must not take a value for a page or a script.
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // A request keeps its seat until its response is sent.
    if response.body().size_hint().exact().is_some() && seat.is_none() || is_open {
        return response;
    }
    response.map(|body| {
        let revoked = Box::pin(revoked(node, caller.clone()));
        Body::new(CallersBody { body, caller, revoked, _seat: seat })
    })
}

/// Counts a request for its user, if users have limits. The request gets the memory of its user as an extension.
fn admit(node: &Node, caller: &Caller, request: &mut Request) -> Result<Option<Seat>, Error> {
    let Some(quotas) = Internals::of(node).quotas() else { return Ok(None) };
    let seat = quotas.seat(caller.name())?;
    seat.count_request()?;
    request.extensions_mut().insert(seat.memory().clone());
    Ok(Some(seat))
}

async fn log_in(node: &Node, headers: &HeaderMap, address: &str) -> Result<Option<Caller>, LoginError> {
    let accounts = Internals::of(node).accounts();
    let login = headers.get(header::AUTHORIZATION).filter(|_| !headers.contains_key(ANONYMOUS));
    let Some(value) = login else { return Ok(accounts.anonymous(address)) };
    let (scheme, secret) =
        value.to_str().ok().and_then(|text| text.split_once(' ')).ok_or(LoginError::Wrong)?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return accounts.accept_token(secret.trim(), node.wall_ms(), address).map(Some);
    }
    let pair = base64::decode(secret.trim().as_bytes()).filter(|_| scheme.eq_ignore_ascii_case("basic"));
    let pair = pair.and_then(|pair| String::from_utf8(pair).ok()).ok_or(LoginError::Wrong)?;
    let (name, password) = pair.split_once(':').ok_or(LoginError::Wrong)?;
    accounts.log_in(name, password.as_bytes(), address).await.map(Some)
}

fn refusal(headers: &HeaderMap, message: &str) -> Response {
    if grpc::is_grpc(headers) {
        return grpc::unauthenticated(message);
    }
    let mut response = Failure::new(StatusCode::UNAUTHORIZED, "unauthenticated", message).into_response();
    // A browser answers the challenge `Basic` with its own dialog, which would cover the login form of a page.
    let challenge = HeaderValue::from_static(match headers.get("x-requested-with") {
        Some(sender) if sender == "slipring-dashboard" => "Bearer realm=\"slipring\"",
        _ => "Basic realm=\"slipring\", charset=\"UTF-8\"",
    });
    response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    response
}

/// Refuses a request about the cluster if its caller may not see or change the cluster.
pub(super) async fn check_cluster(request: Request, next: Next) -> Response {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    match check(if is_read { Right::Observe } else { Right::Manage }, None, &[], &[]) {
        Ok(()) => next.run(request).await,
        Err(error) => Failure::from(error).into_response(),
    }
}

/// Waits until the caller has other permissions, or none. They may have changed since the login.
async fn revoked(node: Node, caller: Caller) {
    let mut revisions = Internals::of(&node).accounts().revisions();
    loop {
        let now_ms = node.wall_ms();
        let now = Internals::of(&node).accounts().renew(&caller, now_ms);
        if !now.is_some_and(|now| now.may_as(&caller)) {
            return;
        }
        let left_ms = caller.expires_at_ms().map_or(u64::MAX, |end_ms| end_ms.saturating_sub(now_ms));
        let left = Duration::from_millis(left_ms).min(EXPIRY_INTERVAL_MAX);
        if let Ok(Err(_)) = timeout(left, revisions.changed()).await {
            return;
        }
    }
}

/// A response body that is made for a caller while it is sent.
struct CallersBody {
    body: Body,
    caller: Caller,
    revoked: BoxFuture<'static, ()>,
    _seat: Option<Seat>,
}

impl HttpBody for CallersBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.revoked.as_mut().poll(context).is_ready() {
            Disconnection::Revoked.note(self.caller.name());
            return Poll::Ready(Some(Err(axum::Error::new("the permissions of the user have changed"))));
        }
        let Self { body, caller, .. } = &mut *self;
        with_caller_now(caller, || Pin::new(body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
