//! `slipring upgrade`.

use anyhow::ensure;
use clap::Subcommand;
use serde_json::Value;
use slipring_client::output::{explain, say};
use slipring_http::PROTOCOL_VERSIONS;

use super::{Client, at, plain};

#[derive(Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show whether the upgrade is held, and which members still run an earlier release.
    Status,
    /// End the hold of `slipring start --hold-upgrade`.
    ///
    /// The cluster then uses the formats and features of this release, and no node can return to the previous one. The exit code is
    /// 1 while a member runs an earlier release.
    Finish,
}

impl UpgradeCommand {
    pub(crate) fn run(self, client: &Client) -> anyhow::Result<()> {
        let state = match self {
            Self::Status => client.ask_json("GET", "/v1/cluster/upgrade", None)?,
            Self::Finish => client.ask_json("POST", "/v1/cluster/upgrade/finish", None)?,
        };
        // A node of the previous release reports success, because its own upgrade has finished.
        ensure!(
            matches!(self, Self::Status) || !is_held(&state),
            "the upgrade is still held, because this node runs the previous release; nothing was changed: upgrade it first"
        );
        if client.is_json {
            say!("{state}");
            return Ok(());
        }
        let behind: Vec<String> = at(&state, "/behind").as_array().into_iter().flatten().map(plain).collect();
        let number = |pointer| plain(at(&state, pointer));
        if is_held(&state) {
            explain!(
                "the upgrade is held at protocol {}, so each node can return to the previous release",
                number("/protocol")
            );
        } else if behind.is_empty() {
            explain!(
                "all members use protocol {}; a node needs protocol {} to join or start",
                number("/protocol"),
                number("/minimum")
            );
        } else {
            explain!(
                "the cluster uses protocol {}, and finishes its upgrade by itself after the last member",
                number("/protocol")
            );
        }
        if !behind.is_empty() {
            explain!("these members run an earlier release: {}", behind.join(", "));
        } else if is_held(&state) {
            explain!("all members run the same release; `slipring upgrade finish` makes that final");
        }
        if at(&state, "/minimum").as_u64().is_some_and(|minimum| minimum < PROTOCOL_VERSIONS.oldest.into()) {
            explain!(
                "this cluster must finish its upgrade to 0.1.4 before a rolling upgrade to {}",
                env!("CARGO_PKG_VERSION")
            );
        }
        Ok(())
    }
}

fn is_held(state: &Value) -> bool {
    at(state, "/held") == true
}
