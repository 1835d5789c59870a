//! The addresses that a command accepts in `--node`.

use anyhow::{Context, ensure};
use serde_json::Value;
use slipring_apps::regions::PROBE_TIMEOUT;
use slipring_input::address::{self, HTTP_PORT};

use super::{Client, at};

/// The nodes among which a command may choose.
#[derive(PartialEq, Eq)]
pub(crate) enum Reach {
    /// The command shows or changes the node or the cluster that the user names.
    OneNode,
    /// Any node of one cluster. In a second cluster, a lock would get a second holder, and a receipt or a revision another meaning.
    OneCluster,
    /// As `NearestRegion` if this bucket is global, and otherwise as `OneCluster`. In another cluster, a write to a local bucket
    /// would succeed, and its readers would never see it.
    WriteTo(BucketLabel),
    /// Any node of any cluster.
    NearestRegion,
}

/// The way in which a command names its bucket.
#[derive(PartialEq, Eq)]
pub(crate) enum BucketLabel {
    Name(String),
    Number(u32),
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
        // The check must not settle on a node, because only the first request of a command fails over.
        let scout = Self { port: self.port.scout(), is_json: false };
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

    fn is_global(&self, label: &BucketLabel) -> anyhow::Result<bool> {
        let is_meant = |bucket: &&Value| match label {
            BucketLabel::Name(name) => at(bucket, "/name") == name.as_str(),
            BucketLabel::Number(number) => at(bucket, "/number") == *number,
        };
        Ok(self
            .bucket_list()?
            .iter()
            .find(is_meant)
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
            let is_advertised = address::url(url)
                .is_ok_and(|url| advertised.contains(&url.address.with_port(HTTP_PORT).as_str()));
            if url == chosen || is_advertised {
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
