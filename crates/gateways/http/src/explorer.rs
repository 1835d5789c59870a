//! The API explorer: a page that lists the operations of the OpenAPI document and sends requests to this node.
//!
//! The page runs no script but its own, and connects to no other host.

use std::sync::LazyLock;

use aws_lc_rs::digest::{SHA256, digest};
use axum::response::{Html, IntoResponse};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

const PAGE: &str = include_str!("explorer.html");

/// The `Content-Security-Policy` of the page.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    format!(
        "default-src 'none'; connect-src 'self'; img-src data:; script-src {}; style-src {}; base-uri 'none'; form-action \
         'none'; frame-ancestors 'none'",
        source("script"),
        source("style")
    )
});

/// A page to try these operations in a browser.
///
/// # Operation
/// - Tag: Documentation
/// - 200: The page.
pub(super) async fn show() -> impl IntoResponse {
    let headers = [
        ("content-security-policy", POLICY.as_str()),
        ("referrer-policy", "no-referrer"),
        ("x-content-type-options", "nosniff"),
    ];
    (headers, Html(PAGE))
}

/// Permits the text of the only element with this tag, by its hash.
fn source(tag: &str) -> String {
    let after = PAGE.split_once(&format!("<{tag}>")).map_or("", |(_, after)| after);
    let text = after.split_once(&format!("</{tag}>")).map_or("", |(text, _)| text);
    format!("'sha256-{}'", STANDARD.encode(digest(&SHA256, text.as_bytes())))
}
