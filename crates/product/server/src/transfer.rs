//! Connects import and export to the node that `--node` names.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;
use slipring_client::transfer::{Cluster, Nodes};
pub(crate) use slipring_client::transfer::{Export, Import};
use slipring_http::base64;

use crate::client::Client;
use crate::shell;

#[derive(Deserialize)]
struct UnsentPage {
    keys_base64: Vec<String>,
    cursor: Option<String>,
}

impl Cluster for Client {
    fn bucket_list(&self) -> anyhow::Result<Vec<Value>> {
        Client::bucket_list(self)
    }

    fn reserved_databases(&self) -> anyhow::Result<u32> {
        let list = self.ask_json("GET", "/v1/buckets", None)?;
        Ok(list.get("databases").and_then(Value::as_u64).unwrap_or(0).try_into()?)
    }

    fn redis_addresses(&self, given: Vec<String>) -> anyhow::Result<Vec<String>> {
        shell::addresses(given, self)
    }

    fn nodes(&self, limit: Duration) -> Box<dyn Nodes + '_> {
        self.transfer_steps(limit)
    }

    fn unsent_keys(
        &self,
        bucket: &str,
        each: &mut dyn FnMut(&[Bytes]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut next = Some("0".to_owned());
        while let Some(cursor) = next {
            let path = format!("/v1/federation/unsent/{bucket}?cursor={cursor}");
            let page: UnsentPage = serde_json::from_value(self.ask_json("GET", &path, None)?)?;
            let keys: Option<Vec<Bytes>> =
                page.keys_base64.iter().map(|key| base64::decode(key.as_bytes()).map(Bytes::from)).collect();
            each(&keys.context("the node has sent a key that is not base64")?)?;
            next = page.cursor;
        }
        Ok(())
    }
}
