//! Checks whether a node may be stopped, and waits until it may.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use slipring_client::grammar::SECONDS;
use slipring_client::output::{explain, note, say};
use slipring_node::Wholeness;

use super::Client;

/// The interval between two requests.
const INTERVAL: Duration = Duration::from_millis(250);
/// The highest timeout, which avoids an overflow.
const TIMEOUT_SECONDS_MAX: u64 = 10 * 365 * 24 * 3_600;
/// The interval between two messages about the reason for waiting.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// Options for waiting.
#[derive(clap::Args, Default)]
pub(crate) struct Waiting {
    /// Wait until no data moves, and no partition lacks a copy that it could have.
    #[arg(long)]
    pub(super) wait: bool,
    /// The time limit of --wait, in seconds or with units.
    #[arg(long, value_name = "TIME", default_value_t = 600, value_parser = SECONDS)]
    pub(super) timeout: u64,
}

impl Waiting {
    /// The end of the wait, or `None` without --wait.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.wait.then(|| Instant::now() + Duration::from_secs(self.timeout.min(TIMEOUT_SECONDS_MAX)))
    }
}

/// Prints whether one node may be stopped, and the reasons if not.
pub(super) fn tell(wholeness: &Wholeness) -> anyhow::Result<()> {
    if wholeness.is_whole {
        say!("all partitions have their copies: one node may be stopped");
        return Ok(());
    }
    say!("no node should be stopped now:");
    for reason in &wholeness.reasons {
        explain!("  {reason}");
    }
    Ok(())
}

impl Client {
    /// Prints whether one node may be stopped now. With --wait, waits until one may.
    pub(crate) fn ok_to_stop(&self, waiting: &Waiting) -> anyhow::Result<bool> {
        self.wait_until_whole(waiting.deadline())
    }

    /// Waits until the cluster is whole, or until the deadline. Prints the state, and returns whether the cluster is
    /// whole.
    pub(super) fn wait_until_whole(&self, deadline: Option<Instant>) -> anyhow::Result<bool> {
        let mut told = Instant::now();
        loop {
            let is_over = deadline.is_none_or(|deadline| Instant::now() >= deadline);
            match self.wholeness() {
                Ok(wholeness) if wholeness.is_whole || is_over => {
                    match self.is_json {
                        true => say!("{}", serde_json::to_string(&wholeness)?),
                        false => tell(&wholeness)?,
                    }
                    return Ok(wholeness.is_whole);
                }
                // A node that has just started may not respond yet.
                Err(error) if is_over => return Err(error),
                waited => {
                    if told.elapsed() >= TELL_EVERY {
                        told = Instant::now();
                        let reason = waited.map_or_else(
                            |error| error.to_string(),
                            |wholeness| wholeness.reasons.into_iter().next().unwrap_or_default(),
                        );
                        note!("slipring: waiting: {reason}");
                    }
                }
            }
            std::thread::sleep(INTERVAL);
        }
    }

    fn wholeness(&self) -> anyhow::Result<Wholeness> {
        let answer = self.ask("GET", "/v1/cluster/ok-to-stop", None)?;
        match serde_json::from_slice(&answer.body) {
            Ok(wholeness) => Ok(wholeness),
            Err(_) if answer.status >= 300 => bail!(answer.error()),
            Err(error) => Err(error).context("the node is of another version"),
        }
    }
}
