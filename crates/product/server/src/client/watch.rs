//! The command `watch`: prints the changes of keys, and continues on another member if its node fails.
//!
//! Invariant: each connection begins after the revision of the last event, so no change is missing or printed twice.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use serde_json::Value;
use slipring_client::output::{self, harmless, note, visible};
use slipring_http::base64;

use super::members::Members;
use super::{Answer, Client, Reach, at, escape, plain};
use crate::http::{Events, HttpPort, Subscribed};

/// A node reports its progress every second, and waits about five for a new leader. A longer silence is a failure.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The pause before each new connection.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The options of the command.
#[derive(clap::Args)]
pub(crate) struct Watching {
    /// The key, or the prefix. An empty prefix means all keys.
    key: String,
    /// Watch all keys that begin with KEY.
    #[arg(long)]
    prefix: bool,
    /// A strong bucket.
    #[arg(long, default_value = "default")]
    bucket: String,
    /// Begin after this revision. Default: the current revision.
    #[arg(long, value_name = "REVISION")]
    after: Option<u64>,
    /// Begin with this revision.
    #[arg(long, value_name = "REVISION", conflicts_with = "after")]
    from: Option<u64>,
    /// The shard to watch. With several fixed shards, a prefix without a hash tag needs this or --cursor.
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u8>,
    /// Watch the prefix in all shards: from "now" on, or after the cursor of an event in --json.
    #[arg(long, value_name = "CURSOR", requires = "prefix", conflicts_with_all = ["after", "from", "shard"])]
    cursor: Option<String>,
}

/// The reason why a connection has ended.
enum End {
    /// The reader of the output has left.
    OutputClosed,
    /// Another node, or this one at a later time, may continue the watch.
    Failed(anyhow::Error),
    /// The node does not accept the request or its login.
    Refused(anyhow::Error),
    /// No node can continue the watch.
    Final(anyhow::Error),
}

/// The state of the command.
struct Watcher<'w> {
    options: &'w Watching,
    is_json: bool,
    /// The revision of the last event, or its cursor.
    after: Option<String>,
    /// The time of the last sign that the watch works. `None` before the first connection.
    worked_at: Option<Instant>,
}

impl Watching {
    /// A revision belongs to one cluster.
    pub(crate) fn reach(&self) -> Reach {
        if self.after.or(self.from).is_some() || self.cursor.as_ref().is_some_and(|cursor| cursor != "now") {
            Reach::OneCluster
        } else {
            Reach::NearestRegion
        }
    }

    /// Prints changes until the output is closed. Gives up if no member continues the watch within `patience`.
    pub(crate) fn run(&self, client: &Client, patience: Duration) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.prefix || !self.key.is_empty(),
            "the key is empty; add --prefix to watch all keys"
        );
        let after = self.after.or(self.from.map(|from| from.saturating_sub(1)));
        let after = after.map(|revision| revision.to_string()).or_else(|| self.cursor.clone());
        let mut watcher = Watcher { options: self, is_json: client.is_json, after, worked_at: None };
        let (mut members, mut failing_since) = (Members::new(client), Instant::now());
        loop {
            let (began, is_named) = (Instant::now(), members.is_at_named());
            let end = match members.connect() {
                Ok(port) => watcher.follow(port),
                Err(error) => End::Failed(error),
            };
            let error = match end {
                End::OutputClosed => return Ok(()),
                End::Final(error) => return Err(error),
                // Another member may only refuse the form of the connection, such as the lack of the owner's token.
                End::Refused(error) if is_named => return Err(error),
                End::Failed(error) | End::Refused(error) => error,
            };
            let Some((worked_at, after)) = watcher.worked_at.zip(watcher.after.as_ref()) else {
                return Err(error);
            };
            if worked_at >= began {
                note!("slipring: {error:#}; connecting again");
                failing_since = Instant::now();
            } else if failing_since.elapsed() > patience {
                return Err(error.context(format!(
                    "no member continues the watch; repeat it with --{} {after}",
                    self.place(after).0
                )));
            }
            members.advance();
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// The option that continues the watch at a place, and the word for that place.
    fn place(&self, after: &str) -> (&'static str, &'static str) {
        if self.cursor.is_some() || after.contains('.') {
            ("cursor", "cursor")
        } else {
            ("after", "revision")
        }
    }

    fn path(&self, after: Option<&str>) -> String {
        let shard = self.shard.filter(|_| after.is_none_or(|after| !after.contains('.')));
        let after = after.map(|after| format!("{}={}", self.place(after).0, escape(after)));
        let mut query: Vec<String> =
            after.into_iter().chain(shard.map(|shard| format!("shard={shard}"))).collect();
        let mut path = format!("/v1/watch/{}", escape(&self.bucket));
        if !self.key.is_empty() {
            path = format!("{path}/{}", escape(&self.key));
            query.push(format!("prefix={}", self.prefix));
        }
        format!("{path}?{}", query.join("&"))
    }
}

impl Watcher<'_> {
    /// Prints the events of one connection.
    fn follow(&mut self, port: &HttpPort) -> End {
        let mut events = match port.subscribe(&self.options.path(self.after.as_deref()), SILENCE_MAX) {
            Ok(Subscribed::Events(events)) => events,
            Ok(Subscribed::Refused { status, body }) => {
                let answer = Answer { status, body };
                return end_of(&answer.error_kind(), answer.error());
            }
            Err(error) => return End::Failed(error),
        };
        let mut is_first = true;
        loop {
            if let Err(end) = self.take(&mut events) {
                return end;
            }
            if let Some(after) = self.after.as_deref().filter(|_| is_first) {
                note!(
                    "slipring: watching at {} after {} {}",
                    port.url(),
                    self.options.place(after).1,
                    visible(after)
                );
            }
            // A node sends the first event even if it cannot continue, so only later ones show that the watch works.
            if !is_first || self.worked_at.is_none() {
                self.worked_at = Some(Instant::now());
            }
            is_first = false;
        }
    }

    /// Waits for the next event, and prints it if it is a change.
    fn take(&mut self, events: &mut Events) -> Result<(), End> {
        let data = events.next().map_err(End::Failed)?;
        let event: Value = serde_json::from_slice(&data)
            .context("an event is not JSON; check that --node is the HTTP address of a node")
            .map_err(End::Refused)?;
        match at(&event, "/type").as_str() {
            Some("error") => {
                return Err(end_of(&plain(at(&event, "/error/kind")), plain(at(&event, "/error/message"))));
            }
            Some("put" | "delete") => {
                let line = if self.is_json { harmless(&event.to_string()) } else { line(&event) };
                if !output::is_written(format!("{line}\n").as_bytes()).map_err(End::Final)? {
                    return Err(End::OutputClosed);
                }
            }
            _ => {}
        }
        // After a split, a watch of a prefix gets cursors although it has not asked for them.
        self.after = event.get("cursor").or(event.get("revision")).map(plain).or(self.after.take());
        Ok(())
    }
}

fn end_of(kind: &str, message: String) -> End {
    let error = anyhow!(message);
    match kind {
        "conflict" => End::Final(error),
        "invalid" | "not_found" | "forbidden" | "unauthenticated" => End::Refused(error),
        _ => End::Failed(error),
    }
}

/// A change as one line. Its key and its value have no control characters, so tabs can divide the fields.
fn line(event: &Value) -> String {
    let shown = |name: &str| match event.get(name).and_then(Value::as_str) {
        Some(text) => Some(visible(text)),
        None => {
            let encoded = event.get(format!("{name}_base64"))?.as_str()?;
            Some(base64::decode(encoded.as_bytes())?.escape_ascii().to_string())
        }
    };
    ["revision", "type"]
        .map(|name| event.get(name).map(|field| visible(&plain(field))))
        .into_iter()
        .chain(["key", "value"].map(shown))
        .flatten()
        .collect::<Vec<_>>()
        .join("\t")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn change_is_one_line_without_control_characters() {
        let put = json!({ "type": "put", "revision": 7, "key": "a\tb\n", "value_base64": "G_8" });
        assert_eq!(line(&put), "7\tput\ta\\u{9}b\\u{a}\t\\x1b\\xff");
        assert_eq!(line(&json!({ "type": "delete", "revision": 8, "key": "é" })), "8\tdelete\té");
    }
}
