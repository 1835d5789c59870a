//! A running node: its Redis commands, its HTTP routes with their fields, and its metrics.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use redis::Value as Reply;
use serde_json::Value;
use tempfile::TempDir;

const START_TIME: Duration = Duration::from_secs(120);
/// The keys of an OpenAPI document that are for people.
const PROSE: [&str; 7] = ["description", "summary", "tags", "example", "examples", "title", "info"];

/// A node of its own. It ends when this value is dropped.
pub(crate) struct Node {
    process: Child,
    addresses: Value,
    _folder: TempDir,
}

impl Node {
    /// Starts a node, and sends it a request on each port, so that all its metrics have samples.
    pub(crate) fn start(binary: &Path) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let ready = folder.path().join("ready");
        let process = Command::new(binary)
            .args(["start", "--redis-port=0", "--http-port=0", "--peer-port=0", "--exit-with-stdin"])
            .args([Path::new("--data"), &folder.path().join("data"), Path::new("--ready-file"), &ready])
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let (mut node, began) = (Self { process, addresses: Value::Null, _folder: folder }, Instant::now());
        while !ready.exists() {
            ensure!(
                node.process.try_wait()?.is_none() && began.elapsed() < START_TIME,
                "the node does not start"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        node.addresses = serde_json::from_slice(&std::fs::read(ready)?)?;
        node.ask::<()>(&["SET", "key", "value"])?;
        node.get("/v1/kv/default/key")?;
        Ok(node)
    }

    /// Each command with its least number of words and its keys, and the fields of `INFO` and `CONFIG`.
    pub(crate) fn redis(&self) -> Result<BTreeSet<String>> {
        let (mut lines, mut commands) = (BTreeSet::new(), self.ask::<Vec<Vec<Reply>>>(&["COMMAND"])?);
        while let Some(command) = commands.pop() {
            let part = |at: usize| command.get(at).cloned().context("COMMAND has a short entry");
            let name: String = redis::from_redis_value(part(0)?)?;
            let flags: Vec<String> = redis::from_redis_value(part(2)?)?;
            let number = |at| -> Result<i64> { Ok(redis::from_redis_value(part(at)?)?) };
            let keys = format!("keys {} to {} by {}", number(3)?, number(4)?, number(5)?);
            let access = flags.iter().find(|flag| ["write", "readonly"].contains(&flag.as_str()));
            let access = access.map_or("other", String::as_str);
            lines.insert(format!("{name}: {access}, from {} words, {keys}", number(1)?.abs()));
            commands.extend(part(9).map_or(Ok(Vec::new()), redis::from_redis_value::<Vec<Vec<Reply>>>)?);
        }
        let info: String = self.ask(&["INFO"])?;
        lines.extend(info.lines().filter_map(|line| Some(format!("INFO {}", line.split_once(':')?.0))));
        let settings: Vec<(String, String)> = self.ask(&["CONFIG", "GET", "*"])?;
        lines.extend(settings.iter().map(|(name, _)| format!("CONFIG {name}")));
        Ok(lines)
    }

    /// The OpenAPI document without its prose, and the fields of the responses to routes without parameters.
    pub(crate) fn http(&self) -> Result<BTreeSet<String>> {
        let document: Value = serde_json::from_str(&self.get("/openapi.json")?)?;
        let mut lines = BTreeSet::new();
        describe_schema("components", document.get("components").unwrap_or(&Value::Null), &mut lines);
        for (path, route) in document.get("paths").and_then(Value::as_object).context("there are no paths")? {
            describe_schema(path, route, &mut lines);
            let is_plain = route.get("get").is_some() && !path.contains('{') && path != "/openapi.json";
            if let Some(response) = is_plain.then(|| self.get(path).ok()).flatten()
                && let Ok(response) = serde_json::from_str(&response)
            {
                describe_fields(&format!("{path} returns "), &response, &mut lines);
            }
        }
        Ok(lines)
    }

    /// Each metric with its type, and the names of its labels.
    pub(crate) fn metrics(&self) -> Result<BTreeSet<String>> {
        let mut lines = BTreeSet::new();
        for line in self.metrics_text()?.lines() {
            lines.extend(line.strip_prefix("# TYPE ").map(str::to_owned));
            lines.extend(labels_of(line).map(|(name, label)| format!("{name} label {label}")));
        }
        Ok(lines)
    }

    /// The response to `/metrics`.
    pub(crate) fn metrics_text(&self) -> Result<String> {
        self.get("/metrics")
    }

    fn ask<T: redis::FromRedisValue>(&self, words: &[&str]) -> Result<T> {
        let mut connection =
            redis::Client::open(format!("redis://{}", self.address("redis")?))?.get_connection()?;
        Ok(redis::Cmd::new().arg(words).query(&mut connection)?)
    }

    fn get(&self, path: &str) -> Result<String> {
        let request = ureq::get(format!("http://{}{path}", self.address("http")?));
        Ok(request.config().proxy(None).build().call()?.body_mut().read_to_string()?)
    }

    fn address(&self, port: &str) -> Result<&str> {
        self.addresses.get(port).and_then(Value::as_str).context("the node names no address")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// The name of each label in a line of metrics, with the name of the series.
pub(crate) fn labels_of(line: &str) -> impl Iterator<Item = (&str, &str)> {
    let sample = line.split_once('{').filter(|_| !line.starts_with('#'));
    sample.into_iter().flat_map(|(name, labels)| {
        labels.split("\",").filter_map(move |label| Some((name, label.split_once('=')?.0)))
    })
}

/// Adds a line for each leaf of a part of the OpenAPI document. Parameters are known by their names, not by their places.
fn describe_schema(path: &str, value: &Value, lines: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => {
            let is_prose = |key: &str| PROSE.contains(&key) && !path.ends_with(" properties");
            let members: Vec<_> = members.iter().filter(|(key, _)| !is_prose(key)).collect();
            // A status code or a media type is offered with or without a schema.
            let is_offer = matches!(path.rsplit(' ').nth(1), Some("responses" | "content"));
            lines.extend((is_offer || members.is_empty()).then(|| path.to_owned()));
            members.iter().for_each(|(key, inner)| describe_schema(&format!("{path} {key}"), inner, lines));
        }
        Value::Array(items) => items.iter().for_each(|item| match item.get("name").and_then(Value::as_str) {
            Some(name) => describe_schema(&format!("{path} {name}"), item, lines),
            None => describe_schema(path, item, lines),
        }),
        Value::Null => {}
        _ if path.ends_with(" name") => {}
        leaf => _ = lines.insert(format!("{path} {leaf}")),
    }
}

/// Adds a line for each field of a response, with its type. Keys that are numbers or ids stand as `*`.
fn describe_fields(path: &str, value: &Value, lines: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Object(members) => {
            for (key, inner) in members {
                let is_id = key.len() >= 32 || key.parse::<u64>().is_ok();
                describe_fields(&format!("{path}.{}", if is_id { "*" } else { key }), inner, lines);
            }
            "object"
        }
        Value::Array(items) => {
            items.iter().for_each(|item| describe_fields(&format!("{path}[]"), item, lines));
            "array"
        }
        Value::Null => "optional",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
    };
    lines.insert(format!("{path}: {kind}"));
}
