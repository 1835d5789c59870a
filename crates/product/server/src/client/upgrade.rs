//! `slipring upgrade`.

use clap::Subcommand;
use serde_json::Value;
use slipring_client::output::{explain, say};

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
            explain!("all members run the new release; `slipring upgrade finish` makes that final");
        }
        Ok(())
    }
}

fn is_held(state: &Value) -> bool {
    at(state, "/held") == true
}
