//! Connects import and export to the node that `--node` names.

use serde_json::Value;
use slipring_transfer::Cluster;
pub(crate) use slipring_transfer::{Export, Import};

use crate::client::Client;
use crate::shell;

impl Cluster for Client {
    fn bucket_list(&self) -> anyhow::Result<Vec<Value>> {
        Client::bucket_list(self)
    }

    fn redis_addresses(&self, given: Vec<String>) -> anyhow::Result<Vec<String>> {
        shell::addresses(given, self)
    }
}
