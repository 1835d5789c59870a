//! Commands for a running node, through its HTTP port.

mod backups;
mod blobs;
mod clocks;
mod cluster;
mod conflicts;
mod conversions;
mod credits;
mod databases;
mod explain;
mod federation;
mod health;
mod incident;
mod lags;
mod limits;
mod locks;
mod logs;
mod long_poll;
mod members;
mod moves;
mod names;
mod pod_names;
mod queues;
mod reach;
mod safety;
mod settings;
mod shards;
mod shrink;
mod status;
mod tokens;
pub(crate) mod transfer_steps;
mod upgrade;
mod users;
mod values;
mod watch;

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{Context, bail};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use slipring_backup::time;
use slipring_client::local::LocalNode;
use slipring_client::output::{explain, note, say};

use crate::http::HttpPort;
use crate::table::Table;

pub(crate) use crate::table::table;
pub(crate) use backups::BackupCommand;
pub(crate) use blobs::{BlobCommand, Named as NamedBlob};
pub(crate) use cluster::titled;
pub(crate) use conflicts::ConflictsCommand;
pub(crate) use conversions::Convert;
pub(crate) use credits::CreditsCommand;
pub(crate) use explain::Explaining;
pub(crate) use federation::FederationCommand;
pub(crate) use health::Health;
pub(crate) use incident::{Clients, LargeKeys, SlowLog};
pub(crate) use limits::Limit;
pub(crate) use locks::{Locking, run_if_child_of_lock};
pub(crate) use logs::{History, LogCommand};
pub(crate) use members::member_url;
pub(crate) use moves::{Changes, Override};
pub(crate) use names::NamesCommand;
pub(crate) use queues::QueueCommand;
pub(crate) use reach::{Reach, is_advertised};
pub(crate) use safety::{Stop, Waiting};
pub(crate) use shrink::Shrink;
pub(crate) use tokens::{Admission, NewToken};
pub(crate) use upgrade::UpgradeCommand;
pub(crate) use users::{UserCommand, Users};
pub(crate) use values::{Change, Key};
pub(crate) use watch::Watching;

/// The most nodes that one line names.
const NAMED_MAX: usize = 8;

/// A client of one node.
pub(crate) struct Client {
    port: HttpPort,
    is_json: bool,
}

/// The response of a node.
struct Answer {
    status: u16,
    body: Vec<u8>,
}

impl Client {
    /// A client of the node at `url`, or else of the node on this machine.
    pub(crate) fn new(url: Option<&str>, is_json: bool, timeout: Duration) -> Self {
        Self { port: HttpPort::new(url, timeout), is_json }
    }

    /// The user's node on this machine, if requests go to its local socket.
    pub(crate) fn local(&self) -> Option<LocalNode> {
        self.port.local()
    }

    fn ask(&self, method: &str, path: &str, body: Option<&[u8]>) -> anyhow::Result<Answer> {
        let response = self.port.ask(method, path, body.unwrap_or_default())?;
        Ok(Answer { status: response.status().as_u16(), body: response.into_body() })
    }

    /// Sends JSON, with any method.
    fn ask_with_json(&self, method: &str, path: &str, body: &[u8]) -> anyhow::Result<Answer> {
        let response = self.port.ask_as("application/json", (method, path), body)?;
        Ok(Answer { status: response.status().as_u16(), body: response.into_body() })
    }

    pub(crate) fn ask_json(&self, method: &str, path: &str, body: Option<&[u8]>) -> anyhow::Result<Value> {
        self.ask(method, path, body)?.json()
    }

    /// The metrics of the node, in Prometheus' text format.
    pub(crate) fn metrics(&self) -> anyhow::Result<String> {
        Ok(String::from_utf8(self.ask("GET", "/metrics", None)?.body)?)
    }

    fn done(&self, answer: &Answer) -> anyhow::Result<()> {
        if answer.status >= 300 {
            bail!(answer.error());
        }
        say!("{}", if self.is_json { "{\"ok\":true}" } else { "ok" });
        Ok(())
    }

    /// The name, the number and the policy of each bucket.
    pub(crate) fn bucket_list(&self) -> anyhow::Result<Vec<Value>> {
        Ok(at(&self.ask_json("GET", "/v1/buckets", None)?, "/buckets")
            .as_array()
            .cloned()
            .unwrap_or_default())
    }

    pub(crate) fn buckets(&self) -> anyhow::Result<()> {
        let answer = self.ask_json("GET", "/v1/buckets", None)?;
        let mut table = table(&[
            "number",
            "name",
            "consistency",
            "shards",
            "copies",
            "engine",
            "durability",
            "on conflict",
            "ttl ms",
            "when full",
            "max bytes",
            "scope",
        ])
        .optional(&["on conflict", "durability", "when full", "shards", "scope"]);
        let (quorum, local) = (Value::from("quorum"), Value::from("local"));
        let mut buckets: Vec<&Value> = at(&answer, "/buckets").as_array().into_iter().flatten().collect();
        buckets.sort_by_key(|bucket| at(bucket, "/number").as_u64());
        for bucket in buckets {
            let shards = match at(bucket, "/policy/shards") {
                count if at(bucket, "/shard_bytes").is_u64() => format!("{count} (auto)").into(),
                count => count.clone(),
            };
            let cells = [
                at(bucket, "/number"),
                at(bucket, "/name"),
                bucket.pointer("/policy/consistency").or(bucket.pointer("/policy/quorum")).unwrap_or(&quorum),
                &shards,
                at(bucket, "/policy/replicas"),
                at(bucket, "/policy/engine"),
                at(bucket, "/policy/durability"),
                at(bucket, "/policy/on_conflict"),
                at(bucket, "/policy/ttl_ms"),
                bucket.pointer("/policy/eviction").unwrap_or(at(bucket, "/policy/on_full")),
                at(bucket, "/policy/max_bytes"),
                bucket.pointer("/policy/scope").unwrap_or(&local),
            ];
            table.add_row(cells.map(plain));
        }
        self.show(&answer, &table)?;
        if let Some(count @ 2..) = at(&answer, "/databases").as_u64().filter(|_| !self.is_json) {
            explain!(
                "the Redis databases 0 to {} are reserved; each gets a bucket at its first use",
                count - 1
            );
        }
        Ok(())
    }

    pub(crate) fn create_bucket(
        &self,
        name: &str,
        preset: Option<&str>,
        policy: &[String],
        number: Option<u32>,
    ) -> anyhow::Result<()> {
        let policy = fields(policy)?;
        let request = json!({ "name": name, "preset": preset, "policy": policy, "number": number });
        let made = self.ask_json("POST", "/v1/buckets", Some(request.to_string().as_bytes()))?;
        if self.is_json {
            say!("{made}");
        } else {
            say!(
                "created bucket \"{name}\" with number {}; on the Redis port, use SELECT {}",
                at(&made, "/number"),
                at(&made, "/number")
            );
            if at(&made, "/policy/scope") == "global" {
                explain!("the other clusters of a federation create it too, each with a number of its own");
            }
        }
        Ok(())
    }

    pub(crate) fn reserve_databases(&self, count: u32) -> anyhow::Result<()> {
        let request = json!({ "databases": count }).to_string();
        let list = self.ask_json("PATCH", "/v1/buckets", Some(request.as_bytes()))?;
        if self.is_json {
            say!("{list}");
        } else {
            let reserved = at(&list, "/databases").as_u64().unwrap_or(0);
            say!(
                "the cluster reserves {reserved} databases; `slipring bucket list` shows those that have a bucket"
            );
        }
        Ok(())
    }

    pub(crate) fn rename_bucket(&self, name: &str, new_name: &str) -> anyhow::Result<()> {
        let path = format!("/v1/buckets/{}/rename", escape(name));
        let renamed =
            self.ask_json("POST", &path, Some(json!({ "name": new_name }).to_string().as_bytes()))?;
        if self.is_json {
            say!("{renamed}");
            return Ok(());
        }
        say!("renamed bucket \"{name}\" to \"{new_name}\"; it keeps the number {}", at(&renamed, "/number"));
        for user in at(&renamed, "/users_of_old_name").as_array().into_iter().flatten() {
            note!(
                "slipring: rules or tokens of the user {user} name \"{name}\", and no longer apply to this bucket; add the rule bucket={new_name}, or issue new tokens"
            );
        }
        Ok(())
    }

    pub(crate) fn delete_bucket(&self, name: &str, is_confirmed: bool) -> anyhow::Result<()> {
        // An empty bucket gets the question too, because a client may write before the deletion.
        let question =
            format!("This deletes the bucket \"{name}\" with all its data, and cannot be undone. Delete it?");
        if !is_confirmed && confirm(&question)? != Some(true) {
            bail!("the deletion was not confirmed; nothing was changed: answer on a terminal, or add --yes");
        }
        let answer = self.ask("DELETE", &format!("/v1/buckets/{}", escape(name)), None)?;
        self.done(&answer)
    }

    pub(crate) fn layout(&self) -> anyhow::Result<()> {
        let answer = self.ask_json("GET", "/v1/layout", None)?;
        let layout: slipring_ring::Layout = serde_json::from_value(answer.clone())
            .context("cannot read the response of the node; use the slipring binary of the node's version")?;
        let mut table = table(&["node", "peers", "zone", "weight", "state", "copies", "primaries"])
            .optional(&["primaries", "weight"]);
        let load = layout.load();
        for (id, entry) in layout.nodes() {
            let load = load.get(id).copied().unwrap_or_default();
            let row = [
                titled(*id, "", &entry.addresses),
                entry.addresses.peer.clone(),
                entry.role.zone.clone(),
                entry.role.weight.to_string(),
                entry.role.state.word().to_owned(),
                load.replicas.to_string(),
                load.primaries.to_string(),
            ];
            table.add_row(row);
        }
        self.show(&answer, &table)?;
        if !self.is_json {
            let moving = layout.moves().count();
            say!("epoch {}, {} partitions, {moving} moving", layout.epoch(), layout.partition_count());
        }
        Ok(())
    }

    fn show(&self, json: &Value, table: &Table) -> anyhow::Result<()> {
        match self.is_json {
            true => say!("{json}"),
            false => say!("{table}"),
        }
        Ok(())
    }
}

impl Answer {
    /// The JSON body, or the error in it.
    fn json(&self) -> anyhow::Result<Value> {
        if self.status >= 300 {
            bail!(self.error());
        }
        if self.body.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&self.body)
            .context("the response is not JSON; check that --node is the HTTP address of a node")
    }

    fn error_kind(&self) -> String {
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        plain(at(&body, "/error/kind"))
    }

    fn error(&self) -> String {
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        match at(&body, "/error/message").as_str() {
            Some(message) if self.status == 401 => {
                format!("{}; use --user NAME, or --user-token-file FILE", message.trim_end_matches('.'))
            }
            Some(message) => message.to_owned(),
            None => format!(
                "the response has status {} and no error message; check that --node is the HTTP address of a node",
                self.status
            ),
        }
    }
}

/// The fields of a policy in `FIELD=VALUE`. The node reads the values.
fn fields(policy: &[String]) -> anyhow::Result<serde_json::Map<String, Value>> {
    let field = |setting: &String| {
        let (field, value) =
            setting.split_once('=').with_context(|| format!("--set {setting} must be FIELD=VALUE"))?;
        // These are text even if they look like a number or null.
        let is_text = matches!(field.trim(), "service" | "together");
        let json = serde_json::from_str(value).ok().filter(|_| !is_text);
        Ok((field.trim().to_owned(), json.unwrap_or_else(|| Value::from(value.trim()))))
    };
    policy.iter().map(field).collect()
}

/// Asks the user, with no as the default. `None` without a terminal.
pub(crate) fn confirm(question: &str) -> anyhow::Result<Option<bool>> {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(None);
    }
    note!("{question} [y/N]");
    let mut reply = String::new();
    std::io::stdin().read_line(&mut reply).context("cannot read the answer")?;
    Ok(Some(["y", "yes"].contains(&reply.trim().to_lowercase().as_str())))
}

/// The first names, and the number of the others.
fn few(names: &[String]) -> String {
    let named: Vec<&str> = names.iter().take(NAMED_MAX).map(String::as_str).collect();
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// A part of a JSON value, or null if it is absent.
fn at<'v>(value: &'v Value, pointer: &str) -> &'v Value {
    value.pointer(pointer).unwrap_or(&Value::Null)
}

/// The elements of an array in a JSON value.
fn items<'v>(value: &'v Value, pointer: &str) -> &'v [Value] {
    at(value, pointer).as_array().map_or(&[], Vec::as_slice)
}

/// A Unix millisecond in RFC 3339.
fn plain_time(value: &Value) -> String {
    value.as_u64().map_or_else(|| plain(value), time)
}

fn plain(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Percent-encodes everything but letters, digits and `-_.~`.
fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_list_of_names_is_shortened() {
        let names: Vec<String> = (0..10).map(|number| number.to_string()).collect();
        assert_eq!(few(names.get(..2).expect("ten")), "0, 1");
        assert_eq!(few(&names), "0, 1, 2, 3, 4, 5, 6, 7 and 2 more");
    }
}
