//! Query parameters and `Slipring-` headers. Each route refuses those that it does not know, and lists the ones it
//! knows.
//!
//! The lists come from the OpenAPI document, so the document always matches the routes.

use axum::extract::{FromRequestParts, Query, Request};
use axum::http::request::Parts;
use axum::http::{HeaderName, Method};
use serde::de::DeserializeOwned;

use super::failure::Failure;
use super::openapi::{Description, OWN};

/// The most characters of an unknown name that an error repeats.
const SHOWN_CHARS_MAX: usize = 40;

/// The query parameters of a request. Unlike `Query`, it reports a wrong value as JSON.
pub struct Parameters<T>(pub T);

impl<S: Sync, T: DeserializeOwned> FromRequestParts<S> for Parameters<T> {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        Query::try_from_uri(&parts.uri).map(|Query(parameters)| Self(parameters)).map_err(|error| {
            Failure::invalid(format!(
                "a query parameter is invalid: {}",
                std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string)
            ))
        })
    }
}

/// The refusal of a request with a parameter or header that its route does not know.
pub(super) fn unknown(description: &Description, request: &Request) -> Option<Failure> {
    let mut own =
        request.headers().keys().map(HeaderName::as_str).filter(|name| name.starts_with(OWN)).peekable();
    let query = request.uri().query().filter(|query| !query.is_empty());
    if query.is_none() && own.peek().is_none() {
        return None;
    }
    let method = if request.method() == Method::HEAD { &Method::GET } else { request.method() };
    // The router refuses an unknown path or method.
    let route = description.route(request.uri().path(), method.as_str())?;
    let is_taken = |name: &str| route.headers.iter().any(|taken| taken.eq_ignore_ascii_case(name));
    if let Some(wrong) = own.find(|name| !is_taken(name)) {
        return Some(refusal("header", wrong, &route.headers));
    }
    let Ok(Query(given)) = Query::<Vec<(String, String)>>::try_from_uri(request.uri()) else {
        return Some(Failure::invalid("the query string is malformed; nothing was changed"));
    };
    let wrong = given.into_iter().map(|(name, _)| name).find(|name| !route.names.contains(name))?;
    Some(refusal("parameter", &wrong, &route.names))
}

fn refusal(kind: &str, wrong: &str, taken: &[String]) -> Failure {
    let shown: String = wrong.chars().take(SHOWN_CHARS_MAX).collect();
    let advice = match taken {
        [] => "it knows none".to_owned(),
        names => format!("it knows {}", names.join(", ")),
    };
    Failure::invalid(format!(
        "this request does not know the {kind} \"{shown}\": {advice}; nothing was changed"
    ))
}
