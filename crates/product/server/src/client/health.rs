//! The health of one node, for containers and their supervisors. These requests need no login.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::output::say;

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
    /// Repeat a failed check for this time. At most 86,400 seconds.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 0,
        value_parser = clap::value_parser!(u64).range(..=86_400)
    )]
    within: u64,
}

impl Health {
    fn path(&self) -> &'static str {
        match (self.live, self.whole) {
            (true, _) => "/healthz",
            (false, true) => "/readyz?whole=true",
            (false, false) => "/readyz",
        }
    }

    /// Prints the health of the node, and returns whether it is good.
    pub(crate) fn check(&self, client: &Client) -> anyhow::Result<bool> {
        let deadline = Instant::now() + Duration::from_secs(self.within);
        loop {
            let answer = client.ask("GET", self.path(), None);
            let is_over = Instant::now() >= deadline;
            match answer {
                Ok(answer) if answer.status == 200 || is_over => {
                    let is_healthy = answer.status == 200;
                    let text = String::from_utf8_lossy(&answer.body);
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
