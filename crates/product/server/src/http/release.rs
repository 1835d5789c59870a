//! Refuses a node whose release this command line would misread.
//!
//! Invariant: the check precedes the first request to each node, so a refused command has no effect there. It needs no login.

use std::collections::BTreeSet;

use anyhow::ensure;
use http::{Response, StatusCode};
use parking_lot::Mutex;
use serde_json::Value;
use slipring_discovery::without_password;
use slipring_http::{PROTOCOL_HEADER, shares_protocol};
use tokio::runtime::Runtime;

use super::{Asking, HttpPort};

/// Release 0.1.4 sends no protocol header. It is the first release that describes this route.
const ROUTE_OF_0_1_4: &str = "/v1/cluster/upgrade";
const OWN_RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The URLs that have passed the check in this process.
static ACCEPTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

impl HttpPort {
    /// Fails if the node does not answer, or runs a release that this command line does not understand.
    ///
    /// Any other server passes, because the error of the request itself says more about it.
    pub(super) fn check_release(&self, runtime: &Runtime, path: &str) -> anyhow::Result<()> {
        // These answers mean the same in every release.
        let is_health = path.starts_with("/healthz") || path.starts_with("/readyz");
        if is_health || ACCEPTED.lock().contains(&self.url) {
            return Ok(());
        }
        let url = without_password(&self.url);
        let health = self.get_without_login(runtime, "/healthz")?;
        if let Some(protocol) = health.headers().get(PROTOCOL_HEADER) {
            ensure!(
                shares_protocol(protocol),
                "the node at {url} runs a release that slipring {OWN_RELEASE} does not understand; nothing was sent to it: \
                 use the slipring binary of the node's release"
            );
        } else {
            let description = self.get_without_login(runtime, "/openapi.json")?;
            let status = description.status();
            if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
                // The node is starting or overloaded, so the next request checks it again.
                return Ok(());
            }
            ensure!(
                !is_before_0_1_4(description.body()),
                "the node at {url} runs a release before 0.1.4, which slipring {OWN_RELEASE} does not understand; nothing was \
                 sent to it: use the slipring binary of the node's release, and upgrade the cluster to 0.1.4 first"
            );
        }
        ACCEPTED.lock().insert(self.url.clone());
        Ok(())
    }

    /// The check of a password takes long, and a wrong one would count twice.
    fn get_without_login(&self, runtime: &Runtime, path: &str) -> anyhow::Result<Response<Vec<u8>>> {
        let asking = Asking { method: "GET", path, kind: "application/json", body: &[] };
        let mut opened = self.open_unchecked(runtime, &asking, self.limits().connect)?;
        opened.request.headers_mut().remove("authorization");
        self.exchange(runtime, opened, asking.method)
    }
}

/// Whether this is the OpenAPI document of a node, and lacks a route of 0.1.4.
fn is_before_0_1_4(description: &[u8]) -> bool {
    let description: Value = serde_json::from_slice(description).unwrap_or_default();
    let has = |route| description.get("paths").and_then(|paths| paths.get(route)).is_some();
    has("/v1/cluster") && !has(ROUTE_OF_0_1_4)
}
