//! The addresses that a command accepts in `--node`.

use anyhow::{Context, ensure};
use slipring_apps::regions::PROBE_TIMEOUT;
use slipring_input::address::{self, HTTP_PORT};

use super::{Client, at};

/// The nodes among which a command may choose.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The command shows or changes the node or the cluster that the user names.
    OneNode,
    /// Any node of one cluster. In a second cluster, a lock would get a second holder, and a receipt or a revision another meaning.
    OneCluster,
    /// Any node of any cluster.
    NearestRegion,
}

impl Client {
    /// The same client, which may choose among the addresses of a list.
    pub(crate) fn reaching(mut self, reach: Reach) -> anyhow::Result<Self> {
        if reach != Reach::OneNode {
            self.port.accept_list()?;
        }
        if reach == Reach::OneCluster && self.port.is_list() {
            self.check_one_cluster()
                .context("this command needs the nodes of one cluster in --node; nothing was done")?;
        }
        Ok(self)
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
