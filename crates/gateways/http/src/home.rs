//! The page at `/`: a description of this port for people, with links.
//!
//! The page needs no login, so it is the same on every node and tells nothing about the cluster.

use axum::response::{Html, IntoResponse};

const PAGE: &str = include_str!("home.html");
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; frame-ancestors 'none'";

pub(super) async fn show() -> impl IntoResponse {
    ([("content-security-policy", POLICY)], Html(PAGE))
}
