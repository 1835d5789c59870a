//! Commands for values: read, write, delete.

use std::io::IsTerminal;

use anyhow::{Context, bail};
use serde_json::json;
use slipring_client::output::{self, note, say};

use super::{Client, Reach, at, escape};

/// A key of a bucket.
#[derive(clap::Args)]
pub(crate) struct Key {
    key: String,
    /// The bucket.
    #[arg(long, default_value = "default")]
    bucket: String,
    /// The number of replicas that must answer a read. Default: the one of the bucket.
    #[arg(long, value_name = "COUNT")]
    read_acks: Option<u8>,
}

/// The options of a write or a deletion.
#[derive(clap::Args)]
pub(crate) struct Change {
    /// The number of replicas that must acknowledge the change. Default: the one of the bucket.
    #[arg(long, value_name = "COUNT")]
    write_acks: Option<u8>,
    /// Print the previous value.
    #[arg(long)]
    previous: bool,
}

impl Key {
    /// The nodes that may change it.
    pub(crate) fn write_reach(&self) -> Reach {
        Reach::WriteTo(self.bucket.clone())
    }

    /// The path of the key, with query parameters.
    fn path(&self, more: &[(&str, Option<u64>)]) -> String {
        let read_acks = ("read_acks", self.read_acks.map(u64::from));
        let given =
            more.iter().chain([&read_acks]).filter_map(|(name, value)| Some(format!("{name}={}", (*value)?)));
        let query = given.collect::<Vec<_>>().join("&");
        format!("/v1/kv/{}/{}?{query}", escape(&self.bucket), escape(&self.key))
    }
}

impl Change {
    fn write_acks(&self) -> (&'static str, Option<u64>) {
        ("write_acks", self.write_acks.map(u64::from))
    }
}

impl Client {
    pub(crate) fn get(&self, key: &Key) -> anyhow::Result<bool> {
        let answer = self.ask("GET", &key.path(&[]), None)?;
        match answer.status {
            200 => self.print("value", &answer.body)?,
            300 => self.print_siblings(&answer.body)?,
            404 if answer.error_kind() == "not_found" => {
                note!("{}", answer.error());
                return Ok(false);
            }
            _ => bail!(answer.error()),
        }
        Ok(true)
    }

    pub(crate) fn put(
        &self,
        key: &Key,
        value: &[u8],
        ttl_ms: Option<u64>,
        change: &Change,
    ) -> anyhow::Result<bool> {
        let path = key.path(&[("ttl_ms", ttl_ms), change.write_acks()]);
        self.change_value("PUT", &path, value, change)
    }

    pub(crate) fn delete(&self, key: &Key, change: &Change) -> anyhow::Result<bool> {
        self.change_value("DELETE", &key.path(&[change.write_acks()]), &[], change)
    }

    /// Changes a value. Returns `false` if there is no such key or bucket.
    fn change_value(&self, method: &str, path: &str, body: &[u8], change: &Change) -> anyhow::Result<bool> {
        let previous = if change.previous { "&return_previous=true" } else { "" };
        let answer = self.ask(method, &format!("{path}{previous}"), Some(body))?;
        match answer.status {
            404 => {
                note!("{}", answer.error());
                return Ok(false);
            }
            200 if change.previous => self.print("previous", &answer.body)?,
            204 if change.previous && self.is_json => say!("{}", json!({ "previous": null })),
            204 if change.previous => note!("the key had no value"),
            _ => self.done(&answer)?,
        }
        Ok(true)
    }

    fn print_siblings(&self, body: &[u8]) -> anyhow::Result<()> {
        let body = serde_json::from_slice(body).context("the node is of another version")?;
        let texts = at(&body, "/siblings_hex").as_array().into_iter().flatten();
        let values: Option<Vec<Vec<u8>>> = texts.map(|text| hex::decode(text.as_str()?).ok()).collect();
        let values = values.context("the node is of another version")?;
        if self.is_json {
            let texts: Vec<_> = values.iter().map(|value| String::from_utf8_lossy(value)).collect();
            say!("{}", json!({ "siblings": texts }));
            return Ok(());
        }
        note!("slipring: the key has {} values from concurrent writes (siblings)", values.len());
        values.iter().try_for_each(|value| self.print("value", value))
    }

    pub(super) fn print(&self, name: &str, value: &[u8]) -> anyhow::Result<()> {
        if self.is_json {
            say!("{}", json!({ name: String::from_utf8_lossy(value) }));
            return Ok(());
        }
        // A pipe or a file gets the bytes as they are.
        if std::io::stdout().is_terminal() {
            say!("{}", String::from_utf8_lossy(value));
            return Ok(());
        }
        output::bytes(&[value, b"\n"].concat())
    }
}
