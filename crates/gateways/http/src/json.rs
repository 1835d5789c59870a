//! Request bodies. A program may declare any type, or none. A web page must declare a type that no HTML form has.
//!
//! A browser lets any page send the content types of HTML forms to any host, and names the page in `Origin`. For
//! `application/json` it first asks the node with a preflight request.

use std::borrow::Cow;

use axum::body::Bytes;
use axum::extract::{FromRequest, Request};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use slipring_input::text;
use slipring_tasks::run_for;

use super::failure::Failure;

/// The bytes of a body that should be JSON, in UTF-8 without a byte order mark. They may still be invalid.
pub struct JsonBody(pub Bytes);

/// The body of a `POST` that may have any bytes.
pub struct RawBody(pub Bytes);

/// Parses JSON. A large text delays no other request.
///
/// # Errors
/// If it is no JSON of this type.
pub fn parse_json<'t, T: Deserialize<'t>>(text: &'t [u8]) -> Result<T, serde_json::Error> {
    run_for(text.len(), || serde_json::from_slice(text))
}

impl<S: Send + Sync> FromRequest<S> for JsonBody {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        if is_of_page(request.headers()) && !is_json(request.headers()) {
            let message = "a request of a web page needs the header Content-Type: application/json; nothing was changed";
            return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid", message).into_response());
        }
        let body = Bytes::from_request(request, state).await.map_err(IntoResponse::into_response)?;
        match run_for(body.len(), || text::to_utf8(&body)) {
            Ok(Cow::Borrowed(rest)) => Ok(Self(body.slice_ref(rest))),
            Ok(Cow::Owned(converted)) => Ok(Self(converted.into())),
            Err(problem) => Err(Failure::invalid(format!("the body {problem}")).into_response()),
        }
    }
}

impl<S: Send + Sync> FromRequest<S> for RawBody {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        let headers = request.headers();
        if is_of_page(headers) && !is_json(headers) && !has_type(headers, "application/octet-stream") {
            let message = "a request of a web page needs the header Content-Type: application/octet-stream or application/json; nothing was changed";
            return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid", message).into_response());
        }
        Bytes::from_request(request, state).await.map(Self).map_err(IntoResponse::into_response)
    }
}

fn is_of_page(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site")
}

fn is_json(headers: &HeaderMap) -> bool {
    has_type(headers, "application/json")
}

fn has_type(headers: &HeaderMap, expected: &str) -> bool {
    let kinds = headers.get_all(header::CONTENT_TYPE);
    let mut kinds = kinds.iter().map(HeaderValue::as_bytes);
    let kind = kinds.next().and_then(|kind| kind.split(|byte| *byte == b';').next());
    kinds.next().is_none()
        && kind.is_some_and(|kind| kind.trim_ascii().eq_ignore_ascii_case(expected.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_type_must_be_json() {
        let is = |kinds: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for kind in kinds {
                headers.append(header::CONTENT_TYPE, HeaderValue::from_static(kind));
            }
            is_json(&headers)
        };
        assert!(is(&["application/json"]) && is(&["Application/JSON; charset=utf-8"]));
        for kind in [
            "",
            "text/plain",
            "application/x-www-form-urlencoded",
            "multipart/form-data",
            "application/jsonp",
            "text/plain; application/json",
            "application/octet-stream",
        ] {
            assert!(!is(&[kind]), "{kind}");
        }
        assert!(!is(&[]) && !is(&["application/json", "text/plain"]));
    }
}
