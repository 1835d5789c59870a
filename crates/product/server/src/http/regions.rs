//! A `--node` with several addresses: the first request of a command goes to the nearest node, and fails over.
//!
//! Invariant: all later requests go to the node that has answered, because cursors, receipts and leases belong to one cluster.

use std::sync::{Arc, OnceLock};

use anyhow::Context;
use http::Response;
use slipring_apps::regions::{Effect, Failover, Outcome, PROBE_TIMEOUT, nearest};
use slipring_client::output::note;
use slipring_http_client::{Limits, send_over};

use super::{Asking, HttpPort, Opened};

const PROBE_LIMITS: Limits =
    Limits { connect: PROBE_TIMEOUT, response: PROBE_TIMEOUT, response_bytes: 64 * 1024 };

/// The addresses of a list, which all ports of one command share.
pub(super) struct Regions {
    urls: Vec<String>,
    pub(super) chosen: OnceLock<String>,
    /// Whether the user hears of a choice other than the first address.
    names_choice: bool,
}

impl HttpPort {
    /// Lets the URL be a list with commas.
    pub(crate) fn accept_list(&mut self) -> anyhow::Result<()> {
        if self.url.contains(',') {
            let ports = self.each();
            // Failover must not hide a typing error.
            for port in &ports {
                port.hosts()?;
            }
            let urls = ports.into_iter().map(|port| port.url).collect();
            self.regions = Some(Arc::new(Regions { urls, chosen: OnceLock::new(), names_choice: true }));
        }
        Ok(())
    }

    /// The same list, for checks before a command. Its choice of a node does not bind this port.
    pub(crate) fn scout(&self) -> Self {
        let own = |regions: &Arc<Regions>| {
            Arc::new(Regions { urls: regions.urls.clone(), chosen: OnceLock::new(), names_choice: false })
        };
        Self { regions: self.regions.as_ref().map(own), ..self.clone() }
    }

    /// Whether the URL is an accepted list.
    pub(crate) fn is_list(&self) -> bool {
        self.regions.is_some()
    }

    /// The node of a list, for a request that cannot fail over.
    pub(super) fn settle(&self, regions: &Regions) -> anyhow::Result<Self> {
        if let Some(url) = regions.chosen.get() {
            return Ok(Self::new(Some(url), self.timeout));
        }
        let (_, port) = self.nearest_of(regions, &Vec::from_iter(0..regions.urls.len()))?;
        regions.keep(&port);
        Ok(port)
    }

    /// Sends a request to the nearest node of a list, and to others as far as its effect allows.
    pub(super) fn ask_nearest(
        &self,
        regions: &Regions,
        asking: &Asking<'_>,
        effect: Effect,
    ) -> anyhow::Result<Response<Vec<u8>>> {
        if regions.chosen.get().is_some() {
            return self.settle(regions)?.attempt(asking).1;
        }
        let mut failover = Failover::new(effect, regions.urls.len());
        loop {
            let (index, port) = self.nearest_of(regions, failover.remaining())?;
            let (outcome, result) = port.attempt(asking);
            let reason = match &result {
                Ok(response) => {
                    format!("the node at {} responded with status {}", port.url, response.status())
                }
                Err(error) => format!("{error:#}"),
            };
            if let Some(result) = failover.record(index, outcome, result) {
                if outcome != Outcome::Unavailable {
                    regions.keep(&port);
                }
                return result;
            }
            note!("slipring: {reason}; trying another address");
        }
    }

    fn nearest_of(&self, regions: &Regions, remaining: &[usize]) -> anyhow::Result<(usize, Self)> {
        let port = |index: usize| regions.urls.get(index).map(|url| Self::new(Some(url), self.timeout));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let index = runtime.block_on(nearest(remaining, |index| async move { port(index)?.probe().await }));
        // A DNS lookup that hangs must not delay the request.
        runtime.shutdown_background();
        index.zip(index.and_then(port)).context("--node has no address")
    }

    async fn probe(&self) -> Option<u16> {
        let asking = Asking { method: "GET", path: "/readyz", kind: "application/json", body: &[] };
        let Opened { stream, host, mut request } = self.open_url(&asking, PROBE_TIMEOUT).await.ok()?;
        // The check of a password would count as distance.
        request.headers_mut().remove("authorization");
        Some(send_over(stream, &host, request, &PROBE_LIMITS).await.ok()?.status().as_u16())
    }
}

impl Regions {
    fn keep(&self, port: &HttpPort) {
        if self.chosen.set(port.url.clone()).is_ok()
            && self.names_choice
            && self.urls.first() != Some(&port.url)
        {
            note!("slipring: using the node at {}", port.url);
        }
    }
}
