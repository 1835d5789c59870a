//! The health of one node, for containers and their supervisors. These requests need no login.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::json;
use slipring_client::grammar::{FOLDER, seconds_in};
use slipring_client::local::{self, Question};
use slipring_client::output::say;
use slipring_storage::DataDir;

use super::Client;

/// The interval between two requests.
const INTERVAL: Duration = Duration::from_millis(250);

/// The state to check for.
#[derive(clap::Args)]
pub(crate) struct Health {
    /// Check only that the process responds. Use this where a failure restarts the node.
    #[arg(long)]
    live: bool,
    /// Check also that no partition lacks a copy, so that the node may be stopped.
    #[arg(long, conflicts_with = "live")]
    whole: bool,
    /// Ask the node that runs on this machine with the directory --data, with any ports and TLS. If no node
    /// has used that directory, --node counts.
    #[arg(long)]
    local: bool,
    /// The node's data directory, for --local.
    #[arg(long, env = "SLIPRING_DATA", default_value = "slipring-data", value_parser = FOLDER)]
    data: PathBuf,
    /// Repeat a failed check for this time. At most 86,400 seconds.
    #[arg(
        long,
        value_name = "TIME",
        default_value_t = 0,
        value_parser = seconds_in::<0, 86_400>
    )]
    within: u64,
}

impl Health {
    /// Whether the node is healthy, and its sentence.
    fn ask(&self, client: &Client) -> anyhow::Result<(bool, String)> {
        let (check, path) = match (self.live, self.whole) {
            (true, _) => (Question::Live, "/healthz"),
            (false, true) => (Question::Whole, "/readyz?whole=true"),
            (false, false) => (Question::Ready, "/readyz"),
        };
        if self.local && DataDir::is_used(&self.data) {
            return local::ask_health(&self.data, check);
        }
        let answer = client.ask("GET", path, None)?;
        Ok((answer.status == 200, String::from_utf8_lossy(&answer.body).into_owned()))
    }

    /// Prints the health of the node, and returns whether it is good.
    pub(crate) fn check(&self, client: &Client) -> anyhow::Result<bool> {
        let deadline = Instant::now() + Duration::from_secs(self.within);
        loop {
            let answer = self.ask(client);
            let is_over = Instant::now() >= deadline;
            match answer {
                Ok((is_healthy, text)) if is_healthy || is_over => {
                    match client.is_json {
                        true => say!("{}", json!({ "is_healthy": is_healthy, "message": text.trim() })),
                        false => say!("{}", text.trim()),
                    }
                    return Ok(is_healthy);
                }
                Err(error) if is_over => return Err(error),
                _ => std::thread::sleep(INTERVAL),
            }
        }
    }
}
