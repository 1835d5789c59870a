//! Connects import and export to the node that `--node` names.

use std::cell::{OnceCell, RefCell, RefMut};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;
use slipring_client::transfer::Cluster;
pub(crate) use slipring_client::transfer::{Export, Import};
use slipring_http::base64;

use crate::client::Client;
use crate::client::transfer_steps::AnyMember;
use crate::shell;

#[derive(Deserialize)]
struct UnsentPage {
    keys_base64: Vec<String>,
    cursor: Option<String>,
}

/// The named node, and the other members once it has answered.
pub(crate) struct Connected<'c> {
    client: &'c Client,
    limit: Duration,
    members: OnceCell<RefCell<AnyMember<'c>>>,
}

impl<'c> Connected<'c> {
    /// `limit` is the timeout of a request, and of its retries.
    pub(crate) fn new(client: &'c Client, limit: Duration) -> Self {
        Self { client, limit, members: OnceCell::new() }
    }

    fn members(&self) -> RefMut<'_, AnyMember<'c>> {
        self.members.get_or_init(|| RefCell::new(AnyMember::new(self.client, self.limit))).borrow_mut()
    }

    fn buckets(&self) -> anyhow::Result<Value> {
        if self.members.get().is_some() {
            return Ok(serde_json::from_slice(&self.members().ask(("GET", "/v1/buckets"), &[])?)?);
        }
        // A mistyped address should fail at once.
        self.client.ask_json("GET", "/v1/buckets", None).inspect(|_| drop(self.members()))
    }
}

impl Cluster for Connected<'_> {
    fn bucket_list(&self) -> anyhow::Result<Vec<Value>> {
        Ok(self.buckets()?.get("buckets").and_then(Value::as_array).cloned().unwrap_or_default())
    }

    fn reserved_databases(&self) -> anyhow::Result<u32> {
        Ok(self.buckets()?.get("databases").and_then(Value::as_u64).unwrap_or(0).try_into()?)
    }

    fn redis_addresses(&self, given: Vec<String>) -> anyhow::Result<Vec<String>> {
        shell::addresses(given, self.client)
    }

    fn step(&self, request: &[u8]) -> anyhow::Result<Vec<u8>> {
        self.members().ask(("POST", "/v1/transfers/steps"), request)
    }

    fn unsent_keys(
        &self,
        bucket: &str,
        each: &mut dyn FnMut(&[Bytes]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut next = Some("0".to_owned());
        while let Some(cursor) = next {
            let path = format!("/v1/federation/unsent/{bucket}?cursor={cursor}");
            let page: UnsentPage = serde_json::from_value(self.client.ask_json("GET", &path, None)?)?;
            let keys: Option<Vec<Bytes>> =
                page.keys_base64.iter().map(|key| base64::decode(key.as_bytes()).map(Bytes::from)).collect();
            each(&keys.context("the node has sent a key that is not base64")?)?;
            next = page.cursor;
        }
        Ok(())
    }
}
