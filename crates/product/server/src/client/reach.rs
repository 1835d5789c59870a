//! The addresses that a command accepts in `--node`.

use anyhow::{Context, ensure};
use slipring_apps::regions::PROBE_TIMEOUT;
use slipring_http::GLOBAL_WRITES_HEADER;
use slipring_input::address::{self, HTTP_PORT};

use super::{Client, at};

/// The nodes among which a command may choose.
#[derive(PartialEq, Eq)]
pub(crate) enum Reach {
    /// The command shows or changes the node or the cluster that the user names.
    OneNode,
    /// Any node of one cluster. In a second cluster, a lock would get a second holder, and a receipt or a revision another meaning.
    OneCluster,
    /// As `NearestRegion` if the bucket with this name is global, and otherwise as `OneCluster`. In another cluster, a write to a local bucket
    /// would succeed, and its readers would never see it.
    WriteTo(String),
    /// Any node of any cluster.
    NearestRegion,
}

/// Whether a URL has one of the HTTP addresses that the members of a cluster advertise.
pub(crate) fn is_advertised(url: &str, advertised: &[&str]) -> bool {
    address::url(url).is_ok_and(|url| advertised.contains(&url.address.with_port(HTTP_PORT).as_str()))
}

impl Client {
    /// The same client, which may choose among the addresses of a list.
    pub(crate) fn reaching(mut self, reach: &Reach) -> anyhow::Result<Self> {
        if *reach != Reach::OneNode {
            self.port.accept_list()?;
        }
        if !self.port.is_list() {
            return Ok(self);
        }
        let scout = self.scout();
        match reach {
            Reach::OneNode | Reach::NearestRegion => {}
            Reach::WriteTo(bucket) if scout.is_global(bucket)? => {}
            Reach::WriteTo(_) => scout.check_one_cluster().context(
                "the bucket is not global, so this command needs the nodes of one cluster in --node; nothing was done",
            )?,
            Reach::OneCluster => scout
                .check_one_cluster()
                .context("this command needs the nodes of one cluster in --node; nothing was done")?,
        }
        Ok(self)
    }

    /// Whether the addresses are not known to belong to one cluster.
    pub(crate) fn may_span_clusters(&self) -> bool {
        let scout = self.scout();
        // One address may be that of a sidecar with several clusters.
        let is_restricted = || {
            scout
                .port
                .ask("GET", "/healthz", &[])
                .is_ok_and(|health| health.headers().contains_key(GLOBAL_WRITES_HEADER))
        };
        self.port.is_list() && scout.check_one_cluster().is_err() || self.local().is_none() && is_restricted()
    }

    /// A client for checks. They must not settle on a node, because only the first request of a command fails over.
    fn scout(&self) -> Self {
        Self { port: self.port.scout(), is_json: false }
    }

    fn is_global(&self, name: &str) -> anyhow::Result<bool> {
        Ok(self
            .bucket_list()?
            .iter()
            .find(|bucket| at(bucket, "/name") == name)
            .is_some_and(|bucket| at(bucket, "/policy/scope") == "global"))
    }

    fn check_one_cluster(&self) -> anyhow::Result<()> {
        let layout = self.ask_json("GET", "/v1/layout", None)?;
        let members = at(&layout, "/nodes").as_object().into_iter().flatten();
        let advertised: Vec<&str> =
            members.filter_map(|(_, entry)| at(entry, "/addresses/http").as_str()).collect();
        let chosen = self.port.url();
        for port in self.port.each() {
            let url = port.url();
            if url == chosen || is_advertised(url, &advertised) {
                continue;
            }
            match Self::new(Some(url), false, PROBE_TIMEOUT).ask_json("GET", "/v1/layout", None) {
                Ok(other) => ensure!(
                    at(&other, "/cluster") == at(&layout, "/cluster"),
                    "{url} and {chosen} belong to different clusters"
                ),
                Err(error) => ensure!(
                    self.ask_json("GET", "/clusters", None)?
                        .as_object()
                        .is_some_and(|clusters| clusters.len() == 1),
                    "{url} may belong to another cluster of the federation than {chosen}: {error:#}"
                ),
            }
        }
        Ok(())
    }
}
