//! One JSON format for all errors, including those that the router and its layers return.

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};

use super::failure::Failure;
use crate::grpc;

/// The longest error text that is kept. Those of the router are short.
const TEXT_BYTES_MAX: usize = 4 * 1024;

/// The extension of an error response whose body another system defines. The port does not convert it to JSON.
#[derive(Clone, Copy, Debug)]
pub struct ForeignFormat;

/// Runs a request, and converts an error response to JSON. Errors of gRPC keep their own format.
pub(super) async fn unify<F: Future<Output = Response>>(
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let (is_grpc, method) = (grpc::is_grpc(request.headers()), request.method().clone());
    let response = next(request).await;
    let status = response.status();
    let keeps_format = is_grpc || response.extensions().get::<ForeignFormat>().is_some();
    if keeps_format || !(status.is_client_error() || status.is_server_error()) || is_json(response.headers())
    {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let text = to_bytes(body, TEXT_BYTES_MAX).await.unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let failure = Failure::new(status, kind(status), message(status, &method, text.trim()));
    // Other headers stay, such as Allow.
    head.headers.remove(header::CONTENT_TYPE);
    head.headers.remove(header::CONTENT_LENGTH);
    let mut response = failure.into_response();
    response.headers_mut().extend(head.headers);
    response
}

fn is_json(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == HeaderValue::from_static("application/json"))
}

fn kind(status: StatusCode) -> &'static str {
    match status {
        StatusCode::NOT_FOUND => "not_found",
        StatusCode::SERVICE_UNAVAILABLE => "unavailable",
        status if status.is_client_error() => "invalid",
        _ => "internal",
    }
}

fn message(status: StatusCode, method: &Method, text: &str) -> String {
    if !text.is_empty() {
        return text.to_owned();
    }
    match status {
        StatusCode::NOT_FOUND => {
            "there is no such path; /openapi.json describes the paths of this node".to_owned()
        }
        StatusCode::METHOD_NOT_ALLOWED => {
            format!(
                "this path does not support {method}; the header Allow lists the methods that it supports"
            )
        }
        status => status.canonical_reason().unwrap_or("the request failed").to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::Body;
    use axum::routing::get;
    use serde_json::Value;
    use tower::Service;

    use super::*;

    async fn answer(method: &str, path: &str, kind: &'static str) -> (StatusCode, HeaderMap, Vec<u8>) {
        let mut router: Router = Router::new()
            .route("/text", get(|| async { (StatusCode::BAD_REQUEST, "because") }))
            .route("/json", get(|| async { Failure::invalid("own").into_response() }))
            .route("/fine", get(|| async { "fine" }))
            .layer(axum::middleware::from_fn(|request, next: axum::middleware::Next| {
                unify(request, |request| next.run(request))
            }));
        let request = Request::builder().method(method).uri(path).header("content-type", kind);
        let response =
            router.call(request.body(Body::empty()).expect("a request")).await.expect("infallible");
        let (head, body) = response.into_parts();
        (head.status, head.headers, to_bytes(body, 10_000).await.expect("a body").to_vec())
    }

    #[tokio::test]
    async fn every_error_is_json() {
        for (method, path, status, kind, message) in [
            ("GET", "/text", 400, "invalid", "because"),
            ("GET", "/json", 400, "invalid", "own"),
            ("GET", "/nosuch", 404, "not_found", "there is no such path"),
            ("PUT", "/text", 405, "invalid", "does not support PUT"),
        ] {
            let (found, headers, body) = answer(method, path, "text/plain").await;
            let told: Value = serde_json::from_slice(&body).expect("JSON");
            assert_eq!((found.as_u16(), told["error"]["kind"].as_str()), (status, Some(kind)), "{path}");
            assert!(told["error"]["message"].as_str().is_some_and(|text| text.contains(message)), "{told}");
            assert_eq!(headers.contains_key("allow"), status == 405);
        }
        assert_eq!(answer("GET", "/fine", "text/plain").await.2, b"fine");
        assert_eq!(answer("GET", "/text", "application/grpc").await.2, b"because");
    }
}
