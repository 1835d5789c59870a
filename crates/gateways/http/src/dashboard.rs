//! The dashboard: the page at `/`, and its files in the folder `dashboard` of this crate.
//!
//! The files need no login, so they are the same on every node and tell nothing about the cluster. The page gets its data from the
//! public routes, with the login of its user.

use std::sync::LazyLock;

use axum::extract::Path;
use axum::response::{IntoResponse, Response};

use super::failure::Failure;

/// The begin of the paths of the files.
pub(super) const FOLDER: &str = "/dashboard/";

macro_rules! files {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../dashboard/", $name))),)*]
    };
}

/// The views, in the order of the menu. Each adds itself when the page loads it.
const VIEWS: &[(&str, &str)] = files![
    "views/overview.js",
    "views/buckets.js",
    "views/keys.js",
    "views/queues.js",
    "views/locks.js",
    "views/groups.js",
    "views/blobs.js",
    "views/conflicts.js",
    "views/traffic.js",
    "views/resources.js",
    "views/clients.js",
    "views/slow-log.js",
    "views/hot-keys.js",
    "views/large-keys.js",
    "views/events.js",
    "views/raft.js",
    "views/regions.js",
    "views/tombstones.js",
    "views/backups.js",
];

/// The files that the page and the views use.
const PARTS: &[(&str, &str)] = files![
    "api.js",
    "banner.js",
    "bytes.js",
    "chart.js",
    "cluster.js",
    "content.js",
    "copies.js",
    "data.css",
    "dom.js",
    "format.js",
    "health.js",
    "icon.svg",
    "lengths.js",
    "login.js",
    "main.js",
    "paging.js",
    "rates.js",
    "redis.js",
    "ring.js",
    "style.css",
    "view.js",
    "widgets.js",
];

/// The page may use only files and routes of this node. With Trusted Types, the browser refuses to parse any text as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

static PAGE: LazyLock<String> = LazyLock::new(|| {
    let script =
        |(name, _): &(&str, &str)| format!("<script type=\"module\" src=\"dashboard/{name}\"></script>");
    let scripts: Vec<String> = VIEWS.iter().map(script).collect();
    include_str!("../dashboard/index.html").replace("<!-- views -->", &scripts.join("\n"))
});

/// The dashboard, with links to the explorer, the status and the metrics.
///
/// # Operation
/// - Tag: Documentation
/// - 200: The page.
pub(super) async fn page() -> Response {
    response("text/html; charset=utf-8", PAGE.as_str())
}

/// A file of the dashboard.
///
/// # Operation
/// - Tag: Documentation
/// - 200: The file.
/// - 404: No such file.
///
/// # Parameters of all methods
/// - Path `key`: The name of the file. Each release has its own files. `{ example = "style.css" }`
pub(super) async fn file(Path(name): Path<String>) -> Result<Response, Failure> {
    let found = VIEWS.iter().chain(PARTS).find(|(known, _)| *known == name);
    let (_, text) =
        found.ok_or_else(|| Failure::not_found("the dashboard has no such file; load the page / again"))?;
    let kind = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Ok(response(kind, text))
}

fn response(kind: &'static str, text: &'static str) -> Response {
    let headers = [
        ("content-type", kind),
        ("content-security-policy", POLICY),
        ("referrer-policy", "no-referrer"),
        // After an upgrade, a browser must not mix the files of two releases.
        ("cache-control", "no-cache"),
    ];
    (headers, text).into_response()
}
