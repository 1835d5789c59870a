//! The description of all routes: one OpenAPI document, made of those of the port and of the applications.

use std::sync::Arc;

use axum::extract::State;
use axum::response::IntoResponse;
use bytes::Bytes;
use serde_json::Value;

/// The prefix of Slipring's own headers.
pub(super) const OWN: &str = "slipring-";

/// The last segment of a path pattern, which matches the rest of the path.
const REST: &str = "{key}";

/// The description of all routes.
pub(super) struct Description {
    /// The OpenAPI document, as JSON.
    text: Bytes,
    routes: Vec<Route>,
}

/// The parameters and headers of one method of one route.
pub(super) struct Route {
    path: String,
    method: String,
    pub(super) names: Vec<String>,
    /// The headers that begin with `OWN`.
    pub(super) headers: Vec<String>,
}

impl Description {
    /// Adds the paths and the components of all documents to the first one.
    ///
    /// # Panics
    /// If one of them is not JSON.
    pub(super) fn of<'d>(documents: impl Iterator<Item = &'d str>) -> Self {
        let documents =
            documents.map(|text| serde_json::from_str(text).expect("an OpenAPI document is JSON"));
        let document = documents.reduce(merged).unwrap_or_default();
        Self { text: document.to_string().into(), routes: routes(&document) }
    }

    /// The route of a request, if there is one.
    pub(super) fn route(&self, path: &str, method: &str) -> Option<&Route> {
        let is_asked =
            |route: &&Route| route.method.eq_ignore_ascii_case(method) && is_path_of(&route.path, path);
        self.routes.iter().find(is_asked)
    }
}

/// This document.
///
/// # Operation
/// - Tag: Documentation
/// - 200 `application/json`: The document.
pub(super) async fn show(State(description): State<Arc<Description>>) -> impl IntoResponse {
    ([("content-type", "application/json")], description.text.clone())
}

/// Adds the fields of `more` to those of `all`, at every depth.
fn merged(mut all: Value, more: Value) -> Value {
    match (&mut all, more) {
        (Value::Object(fields), Value::Object(more)) => {
            for (name, value) in more {
                let before = fields.remove(&name).unwrap_or(Value::Null);
                fields.insert(name, merged(before, value));
            }
            all
        }
        (_, more) => more,
    }
}

fn is_path_of(described: &str, path: &str) -> bool {
    let mut parts = path.split('/');
    for part in described.split('/') {
        match parts.next() {
            None => return false,
            Some(_) if part == REST => return true,
            Some(found) if part == found || part.starts_with('{') => {}
            Some(_) => return false,
        }
    }
    parts.next().is_none()
}

fn routes(document: &Value) -> Vec<Route> {
    let mut routes = Vec::new();
    let paths = document.get("paths").and_then(Value::as_object);
    for (path, methods) in paths.into_iter().flatten() {
        for (method, described) in methods.as_object().into_iter().flatten() {
            let lists = [methods.get("parameters"), described.get("parameters")];
            let all: Vec<&Value> =
                lists.into_iter().flatten().filter_map(Value::as_array).flatten().collect();
            let mut headers = names(&all, "header");
            headers.retain(|name| name.to_ascii_lowercase().starts_with(OWN));
            let (path, method) = (path.clone(), method.clone());
            routes.push(Route { path, method, names: names(&all, "query"), headers });
        }
    }
    routes
}

/// The names of the parameters in one location: the query or the headers.
fn names(parameters: &[&Value], place: &str) -> Vec<String> {
    let there = parameters.iter().filter(|parameter| parameter.get("in").is_some_and(|found| found == place));
    there.filter_map(|parameter| parameter.get("name")?.as_str().map(str::to_owned)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = r#"{ "paths": { "/v1/kv/{bucket}/{key}": {
        "parameters": [{ "name": "key_encoding", "in": "query" }, { "name": "Slipring-Read-Acks", "in": "header" }],
        "get": {},
        "put": { "parameters": [{ "name": "ttl_ms", "in": "query" }, { "name": "If-Match", "in": "header" }] }
    } } }"#;

    #[test]
    fn parameter_names_come_from_the_openapi_documents() {
        let description = Description::of([super::super::router::OPENAPI, KEYS].into_iter());
        let of = |path, method| description.route(path, method).map(|route| route.names.join(" "));
        for key in ["/v1/kv/b/k", "/v1/kv/b/k/l", "/v1/kv/b//", "/v1/kv/b/%2F"] {
            assert_eq!(of(key, "PUT").as_deref(), Some("key_encoding ttl_ms"), "{key}");
            assert_eq!(of(key, "GET").as_deref(), Some("key_encoding"), "{key}");
        }
        let headers = description.route("/v1/kv/b/k", "PUT").map(|route| route.headers.join(" "));
        assert_eq!(headers.as_deref(), Some("Slipring-Read-Acks"));
        assert_eq!(of("/v1/registry/a", "DELETE").as_deref(), Some("address"));
        assert_eq!(of("/healthz", "GET").as_deref(), Some(""));
        for (path, method) in
            [("/v1/kv/b/k", "POST"), ("/v1/kv", "GET"), ("/v1/buckets/b/c", "GET"), ("/nosuch", "GET")]
        {
            assert_eq!(of(path, method), None, "{path}");
        }
        let document: Value = serde_json::from_slice(&description.text).expect("JSON");
        assert_eq!(
            document.get("openapi"),
            Some(&Value::from("3.1.0")),
            "the fields of the first document stay"
        );
    }
}
