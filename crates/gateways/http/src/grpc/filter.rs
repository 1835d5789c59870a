//! Filters requests for the gRPC services, and completes errors of requests that reached no method.
//!
//! Only HTTP/2 requests with gRPC's own content type pass. A web page in a browser can send neither, so no page can
//! write here.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use slipring_model::{Error, ErrorKind};
use tonic::{Code, Status};

use super::failure::{KIND, OUTCOME, UNCHANGED, failed, refused};

const CODE: &str = "grpc-status";

/// Passes gRPC requests on.
pub(super) async fn pass<F: Future<Output = Response>>(
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    if !is_grpc(request.headers()) {
        let message = "this path serves gRPC: content-type must begin with application/grpc\n";
        return (StatusCode::UNSUPPORTED_MEDIA_TYPE, message).into_response();
    }
    if request.version() != Version::HTTP_2 {
        return (StatusCode::HTTP_VERSION_NOT_SUPPORTED, "gRPC needs HTTP/2\n").into_response();
    }
    let mut response = next(request).await;
    complete(response.headers_mut());
    response
}

/// The response for a path without a route.
pub(super) async fn no_such_service(request: Request) -> Response {
    if !is_grpc(request.headers()) {
        return StatusCode::NOT_FOUND.into_response();
    }
    let message = "this node has no such service; list its services with reflection";
    Status::into_http::<axum::body::Body>(refused(Code::Unimplemented, message))
}

/// Whether a request has a content type of gRPC.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    let rest = kind.and_then(|kind| kind.strip_prefix(b"application/grpc"));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(b"+") || rest.starts_with(b";"))
}

/// The response to a request that may come from a web page.
pub(crate) fn forbidden(message: &'static str) -> Response {
    refused(Code::PermissionDenied, message).into_http()
}

/// The response to a request without a valid login.
pub(crate) fn unauthenticated(message: &str) -> Response {
    refused(Code::Unauthenticated, message).into_http()
}

/// The response to a request if the node or its user is at a limit.
pub(crate) fn overloaded(message: &str) -> Response {
    failed(Error::new(ErrorKind::Overloaded, message.to_owned())).into_http()
}

/// Marks errors that tonic returned before a method ran as errors of the client that changed nothing. The message was
/// malformed or too large, or the method does not exist.
fn complete(head: &mut HeaderMap) {
    let Some(code) = head.get(CODE).map(|code| Code::from_bytes(code.as_bytes())) else { return };
    if code == Code::Ok || head.contains_key(KIND) {
        return;
    }
    if matches!(code, Code::OutOfRange | Code::Internal) {
        head.insert(CODE, (Code::InvalidArgument as i32).into());
    }
    head.insert(KIND, HeaderValue::from_static("invalid"));
    head.insert(OUTCOME, HeaderValue::from_static(UNCHANGED));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_grpc_content_type_passes() {
        let is_let_in = |kind: &'static str| {
            is_grpc(&HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(kind))]))
        };
        assert!(is_let_in("application/grpc") && is_let_in("application/grpc+proto"));
        for other in ["text/plain", "application/grpc-web", "application/grpcx", "multipart/form-data"] {
            assert!(!is_let_in(other), "{other}");
        }
        assert!(!is_grpc(&HeaderMap::new()));
    }

    #[test]
    fn status_of_a_method_stays_unchanged() {
        let mut head = refused(Code::OutOfRange, "x").into_http::<axum::body::Body>().headers().clone();
        let before = head.clone();
        complete(&mut head);
        assert_eq!(head, before);
        let mut head = Status::out_of_range("too large").into_http::<axum::body::Body>().headers().clone();
        complete(&mut head);
        assert_eq!(head.get(CODE), Some(&HeaderValue::from_static("3")));
        assert_eq!(head.get(OUTCOME), Some(&HeaderValue::from_static(UNCHANGED)));
    }
}
