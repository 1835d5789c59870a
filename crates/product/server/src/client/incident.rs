//! The commands for an incident: the slow commands, hot keys, large keys and busiest clients of the whole cluster.
//!
//! Invariant: the bytes of keys and commands appear as `slipring cli` reads them, so they cannot control the terminal.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use indicatif::{BinaryBytes, ProgressBar, ProgressFinish};
use serde_json::{Value, json};
use slipring_client::grammar::number;
use slipring_client::output::{explain, note};
use slipring_http::base64;

use super::{Client, at, escape, few, items, plain, plain_time, table};
use crate::shell::quoted;

/// The most bytes of a key or of an argument that a table shows.
const SHOWN_BYTES_MAX: usize = 200;
/// The most keys that the nodes name for each part of a bucket.
const LARGE_KEYS_MAX: usize = 20;
/// The time between the two readings of the clients' counters.
const CLIENTS_INTERVAL: Duration = Duration::from_secs(1);

/// The options of `slow-log`.
#[derive(Args)]
pub(crate) struct SlowLog {
    /// Show the latest commands first.
    #[arg(long)]
    latest: bool,
    /// The most commands to show, of the latest 128.
    #[arg(long, default_value_t = 20, value_parser = number::<usize>())]
    limit: usize,
}

/// The options of `large-keys`.
#[derive(Args)]
pub(crate) struct LargeKeys {
    /// Search only this bucket. May be repeated. By default, all buckets of the service kv.
    #[arg(long, value_name = "NAME")]
    bucket: Vec<String>,
}

/// The options of `clients`.
#[derive(Args)]
pub(crate) struct Clients {
    /// The most connections to show, of the 100 on each node that were active last.
    #[arg(long, default_value_t = 20, value_parser = number::<usize>())]
    limit: usize,
}

/// The names of the members, by their ids.
struct NodeNames(BTreeMap<String, String>);

impl SlowLog {
    pub(crate) fn run(&self, client: &Client) -> anyhow::Result<()> {
        let answer = client.ask_json("GET", "/v1/cluster/slow-log", None)?;
        let names = NodeNames::ask(client);
        let mut commands = items(&answer, "/commands").to_vec();
        if !self.latest {
            commands.sort_by_key(|command| Reverse(count(command, "/duration_us")));
        }
        commands.truncate(self.limit);
        let mut table = table(&["time", "duration", "command", "node", "client"]).optional(&["node"]);
        for command in &commands {
            let words = items(command, "/words_base64").iter().map(|word| shown(&decoded(word)));
            let sender = format!("{} {}", plain(at(command, "/address")), plain(at(command, "/client_name")));
            table.add_row([
                plain_time(at(command, "/at_ms")),
                format!("{:.1?}", Duration::from_micros(count(command, "/duration_us"))),
                words.collect::<Vec<_>>().join(" "),
                names.of(at(command, "/node")),
                sender.trim_end().to_owned(),
            ]);
        }
        client
            .show(&json!({ "commands": commands, "silent_nodes": at(&answer, "/silent_nodes") }), &table)?;
        names.note_silent(&answer);
        Ok(())
    }
}

impl Client {
    pub(crate) fn hot_keys(&self) -> anyhow::Result<()> {
        let answer = self.ask_json("GET", "/v1/cluster/hot-keys", None)?;
        let mut table = table(&["key", "bucket", "reads/s", "writes/s"]);
        for hot in items(&answer, "/keys") {
            let [bucket, reads, writes] = ["/bucket", "/reads", "/writes"].map(|name| plain(at(hot, name)));
            table.add_row([key_of(hot), bucket, reads, writes]);
        }
        self.show(&answer, &table)?;
        NodeNames::ask(self).note_silent(&answer);
        Ok(())
    }
}

impl LargeKeys {
    pub(crate) fn run(mut self, client: &Client) -> anyhow::Result<()> {
        let is_chosen = !self.bucket.is_empty();
        if !is_chosen {
            let all = client.bucket_list()?;
            let of_keys = all.iter().filter(|bucket| at(bucket, "/policy/service") == "kv");
            self.bucket = of_keys.map(|bucket| plain(at(bucket, "/name"))).collect();
        }
        self.bucket.sort();
        self.bucket.dedup();
        let mut search = Search {
            largest: Vec::new(),
            measured: 0,
            spinner: ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear),
        };
        let mut skipped = Vec::new();
        for bucket in &self.bucket {
            match search.measure(client, bucket) {
                Ok(()) => {}
                Err(error) if is_chosen => return Err(error),
                // One bucket without a quorum or a permission must not hide the keys of the others.
                Err(error) => {
                    search.spinner.suspend(|| note!("slipring: {error:#}"));
                    skipped.push(bucket);
                }
            }
        }
        let Search { largest, measured, spinner } = search;
        drop(spinner);

        let mut table = table(&["key", "bucket", "records", "size of one copy"]);
        for key in &largest {
            let over = if at(key, "/is_partial") == true { "over " } else { "" };
            let size = format!("{over}{}", BinaryBytes(count(key, "/bytes")));
            table.add_row([key_of(key), plain(at(key, "/bucket")), plain(at(key, "/records")), size]);
        }
        client.show(&json!({ "keys": largest, "measured": measured, "skipped_buckets": skipped }), &table)?;
        if !client.is_json {
            explain!("{measured} keys measured");
        }
        Ok(())
    }
}

/// The result of `large-keys` so far.
struct Search {
    largest: Vec<Value>,
    measured: u64,
    spinner: ProgressBar,
}

impl Search {
    fn measure(&mut self, client: &Client, bucket: &str) -> anyhow::Result<()> {
        let mut cursor = "0".to_owned();
        loop {
            let path = format!("/v1/cluster/large-keys/{}?cursor={}", escape(bucket), escape(&cursor));
            let page = client.ask_json("GET", &path, None);
            let page = page.with_context(|| format!("the search of bucket \"{bucket}\" is incomplete"))?;
            for mut key in items(&page, "/keys").iter().filter_map(Value::as_object).cloned() {
                key.insert("bucket".to_owned(), bucket.into());
                self.largest.push(key.into());
            }
            self.largest.sort_by_key(|key| Reverse(count(key, "/bytes")));
            self.largest.truncate(LARGE_KEYS_MAX);
            self.measured += count(&page, "/measured");
            let percent = at(&page, "/done").as_f64().unwrap_or(0.0) * 100.0;
            self.spinner.set_message(format!("{bucket}: {percent:.0} %"));
            match at(&page, "/cursor").as_str() {
                None | Some("0") => return Ok(()),
                Some(next) => next.clone_into(&mut cursor),
            }
        }
    }
}

impl Clients {
    pub(crate) fn run(&self, client: &Client) -> anyhow::Result<()> {
        let ask = || client.ask_json("GET", "/v1/cluster/clients", None);
        let names = NodeNames::ask(client);
        let before = ask()?;
        let began = Instant::now();
        std::thread::sleep(CLIENTS_INTERVAL);
        let after = ask()?;
        let mut connections = with_rates(&before, &after, began.elapsed());
        connections.truncate(self.limit);

        let head =
            ["commands/s", "address", "name", "user", "database", "last command", "idle", "memory", "node"];
        let mut table = table(&head).optional(&["memory", "idle", "node", "user"]);
        for connection in &connections {
            let field = |name| plain(at(connection, name));
            table.add_row([
                field("/commands_per_second"),
                field("/addr"),
                field("/name"),
                field("/user"),
                field("/db"),
                field("/cmd").replace('|', " ").to_uppercase(),
                format!("{} s", field("/idle")),
                BinaryBytes(parsed(connection, "/tot-mem").unwrap_or(0)).to_string(),
                names.of(at(connection, "/node")),
            ]);
        }
        let open: u64 = items(&after, "/nodes").iter().map(|node| count(node, "/connections")).sum();
        let silent = at(&after, "/silent_nodes");
        client
            .show(&json!({ "clients": connections, "connections": open, "silent_nodes": silent }), &table)?;
        if !client.is_json {
            explain!("{} of {open} connections", connections.len());
        }
        names.note_silent(&after);
        Ok(())
    }
}

/// The connections of the second reading with their nodes and their rates of commands, the busiest first.
fn with_rates(before: &Value, after: &Value, interval: Duration) -> Vec<Value> {
    let mut earlier = BTreeMap::new();
    for node in items(before, "/nodes") {
        for connection in items(node, "/clients") {
            let id = (at(node, "/node").as_str(), at(connection, "/id").as_str());
            earlier.insert(id, parsed(connection, "/tot-cmds").unwrap_or(0));
        }
    }
    let mut connections = Vec::new();
    for node in items(after, "/nodes") {
        for connection in items(node, "/clients") {
            let id = (at(node, "/node").as_str(), at(connection, "/id").as_str());
            // A connection that the first reading lacks gets the mean of its life.
            let age = Duration::from_secs(parsed(connection, "/age").unwrap_or(0));
            let (start, time) = earlier.get(&id).map_or((0, age.max(interval)), |start| (*start, interval));
            let commands = parsed(connection, "/tot-cmds").map(|total| total.saturating_sub(start));
            let rate = commands.map(|commands| (commands as f64 / time.as_secs_f64()).round() as u64);
            let mut fields = connection.as_object().cloned().unwrap_or_default();
            fields.insert("node".to_owned(), at(node, "/node").clone());
            fields.insert("commands_per_second".to_owned(), rate.into());
            connections.push(Value::Object(fields));
        }
    }
    connections.sort_by_key(|one| (Reverse(count(one, "/commands_per_second")), parsed(one, "/idle")));
    connections
}

impl NodeNames {
    /// A user who may not see the cluster gets the ids.
    fn ask(client: &Client) -> Self {
        let nodes = client.cluster().map(|status| status.nodes).unwrap_or_default();
        Self(
            nodes
                .iter()
                .map(|node| (node.id.to_string(), super::titled(node.id, "", &node.addresses)))
                .collect(),
        )
    }

    fn of(&self, id: &Value) -> String {
        let id = plain(id);
        self.0.get(&id).cloned().unwrap_or_else(|| format!("{id:.8}"))
    }

    fn note_silent(&self, answer: &Value) {
        let silent: Vec<String> = items(answer, "/silent_nodes").iter().map(|id| self.of(id)).collect();
        if !silent.is_empty() {
            note!("slipring: this lacks the clients of node {}, which did not answer", few(&silent));
        }
    }
}

fn count(value: &Value, pointer: &str) -> u64 {
    at(value, pointer).as_u64().unwrap_or(0)
}

/// A number in a field of `CLIENT LIST`.
fn parsed(connection: &Value, pointer: &str) -> Option<u64> {
    at(connection, pointer).as_str()?.parse().ok()
}

fn decoded(text: &Value) -> Vec<u8> {
    text.as_str().and_then(|text| base64::decode(text.as_bytes())).unwrap_or_default()
}

fn key_of(entry: &Value) -> String {
    match at(entry, "/key").as_str() {
        Some(text) => shown(text.as_bytes()),
        None => shown(&decoded(at(entry, "/key_base64"))),
    }
}

/// A plain word as it is, and any other bytes in quotes with escapes.
fn shown(bytes: &[u8]) -> String {
    let is_plain =
        |letter: char| letter.is_alphanumeric() || letter.is_ascii_graphic() && !"\"'\\".contains(letter);
    if let Some(beginning) = bytes.get(..SHOWN_BYTES_MAX).filter(|_| bytes.len() > SHOWN_BYTES_MAX) {
        return format!("{}... ({} bytes)", quoted(beginning), bytes.len());
    }
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        _ => quoted(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_is_harmless_text() {
        assert_eq!(shown("cart:{köln}".as_bytes()), "cart:{köln}");
        assert_eq!(shown(b"\x1b[2J\n\xff"), r#""\x1b[2J\n\xff""#);
        assert_eq!(shown("a\u{202e}b".as_bytes()), r#""a\xe2\x80\xaeb""#);
        assert_eq!(shown(b""), r#""""#);
        assert!(shown(&[b'k'; 4_096]).ends_with("k\"... (4096 bytes)"));
    }

    #[test]
    fn busiest_client_is_not_the_one_with_the_most_commands() {
        let reading = |clients: &[(&str, &str)]| {
            let clients =
                clients.iter().map(|(id, total)| json!({ "id": id, "tot-cmds": total, "age": "100" }));
            json!({ "nodes": [{ "node": "a", "clients": clients.collect::<Vec<_>>() }] })
        };
        let before = reading(&[("old", "9000"), ("busy", "10")]);
        let after = reading(&[("old", "9002"), ("busy", "110"), ("unseen", "700")]);
        let ranked = with_rates(&before, &after, Duration::from_secs(2));
        let rates: Vec<_> = ranked.iter().map(|one| count(one, "/commands_per_second")).collect();
        assert_eq!(rates, [50, 7, 1]);
    }
}
