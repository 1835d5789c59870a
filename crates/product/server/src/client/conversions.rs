//! `slipring bucket convert`.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use serde_json::{Value, json};
use slipring_client::output::{explain, note, say};

use super::{Client, at, escape, fields, plain};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The longest restart of its node that a wait outlasts.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(crate) struct Convert {
    name: String,
    /// The preset of the new policy: durable, cache, everywhere or strong. The bucket keeps its service, its ttl_ms,
    /// and more than three replicas.
    #[arg(long)]
    preset: Option<String>,
    /// A field that differs from the preset, or else from the current policy, as FIELD=VALUE. May be repeated.
    #[arg(long = "set", value_name = "FIELD=VALUE")]
    policy: Vec<String>,
    /// Show the progress until the conversion has ended. An interruption does not cancel it.
    #[arg(long)]
    wait: bool,
    /// End the conversion. The bucket keeps its policy and its keys.
    #[arg(long, conflicts_with_all = ["preset", "policy", "wait"])]
    cancel: bool,
}

impl Convert {
    pub(crate) fn run(self, client: &Client) -> anyhow::Result<()> {
        let name = &self.name;
        let path = format!("/v1/buckets/{}/conversion", escape(name));
        let mut answer = if self.preset.is_some() || !self.policy.is_empty() {
            let request = json!({ "preset": self.preset, "policy": fields(&self.policy)? });
            client.ask_json("POST", &path, Some(request.to_string().as_bytes()))?
        } else {
            client.ask_json(if self.cancel { "DELETE" } else { "GET" }, &path, None)?
        };
        let mut answered_at = Instant::now();
        let mut reported_at = Instant::now();
        let mut reported = String::new();
        while self.wait && is_running(&answer) {
            std::thread::sleep(POLL_INTERVAL);
            answer = match client.ask("GET", &path, None) {
                Ok(next) if next.status < 500 => next.json()?,
                _ if answered_at.elapsed() < OUTAGE_MAX => continue,
                failed => failed
                    .and_then(|next| next.json())
                    .context("the conversion goes on; follow it on another node")?,
            };
            answered_at = Instant::now();
            let line = describe(name, &answer);
            if is_running(&answer) && reported_at.elapsed() >= REPORT_INTERVAL && line != reported {
                note!("{line}");
                reported = line;
                reported_at = answered_at;
            }
        }
        if client.is_json {
            say!("{answer}");
        }
        if at(&answer, "/state") == "failed" || self.wait && at(&answer, "/state") != "done" {
            bail!(describe(name, &answer));
        }
        if !client.is_json {
            say!("{}", describe(name, &answer));
            if is_running(&answer) {
                explain!("follow it with `slipring bucket convert {name} --wait`, or end it with --cancel");
            }
        }
        Ok(())
    }
}

fn is_running(answer: &Value) -> bool {
    !at(answer, "/progress").is_null()
}

fn describe(name: &str, answer: &Value) -> String {
    let field = |pointer| plain(at(answer, pointer));
    let state = match field("/state").as_str() {
        "none" => {
            format!("bucket \"{name}\" is not being converted; name its new policy with --preset or --set")
        }
        "done" => format!("bucket \"{name}\" has its new policy"),
        "cancelled" => {
            format!("the conversion of bucket \"{name}\" was cancelled, and the bucket is unchanged")
        }
        "failed" => format!("the conversion of bucket \"{name}\" has failed, and the bucket is unchanged"),
        "copying" => format!(
            "converting bucket \"{name}\": {} %, {} keys",
            field("/progress/percent"),
            field("/progress/keys")
        ),
        "switching" => format!("converting bucket \"{name}\": switching"),
        _ => format!("converting bucket \"{name}\": catching up with {} changes", field("/progress/backlog")),
    };
    match at(answer, "/problem").as_str() {
        Some(problem) => format!("{state}: {problem}"),
        None => state,
    }
}
