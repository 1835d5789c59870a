//! Checks whether a node may be stopped, and waits until it may.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use slipring_client::grammar::SECONDS;
use slipring_client::output::{explain, note, say};
use slipring_node::{Status, StopAdvice};

use super::{Answer, Client, few, pod_names, status};

const RESERVATION: &str = "/v1/cluster/ok-to-stop/reservation";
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
pub(super) fn tell(StopAdvice { wholeness, outage }: &StopAdvice) -> anyhow::Result<()> {
    if !wholeness.is_whole {
        say!("no node should be stopped now:");
        for reason in &wholeness.reasons {
            explain!("  {reason}");
        }
    } else if outage.is_empty() {
        explain!("all keys have their copies: one node may be stopped");
    } else {
        explain!("a stop is an outage: requests fail until the node returns");
        explain!("  these buckets need every copy: {}", few(outage));
        explain!(
            "  to stay available, give them three copies or more, and fewer acknowledgements than copies"
        );
    }
    Ok(())
}

/// The options of `slipring ok-to-stop`.
#[derive(clap::Args)]
pub(crate) struct Stop {
    /// Allow a stop that is an outage of a bucket, as in a cluster of two nodes.
    #[arg(long)]
    allow_outage: bool,
    /// Refuse an outage even if the cluster has only one node.
    #[arg(long, conflicts_with = "allow_outage")]
    strict: bool,
    /// Reserve the stop for the node that is asked. No other node is granted one until this node has started again, or has left.
    #[arg(long)]
    reserve: bool,
    /// End the reservation of the node that is asked, because it will not be stopped after all.
    #[arg(long, conflicts_with_all = ["reserve", "allow_outage", "strict", "wait"])]
    release: bool,
    /// Ask the node on this machine, as its owner. --node and any login are ignored, also in variables.
    #[arg(long)]
    pub(crate) local: bool,
    /// For the stop hook of a pod: allow the stop once its namespace no longer has this service, because all pods are being
    /// deleted. Implies --allow-outage, because Kubernetes stops the pod even after a refusal.
    #[arg(long, value_name = "SERVICE", conflicts_with = "release")]
    unless_gone: Option<String>,
    #[command(flatten)]
    waiting: Waiting,
}

impl Stop {
    /// Prints whether one node may be stopped now, and returns that. With --wait, waits until one may.
    pub(crate) fn run(&self, client: &Client) -> anyhow::Result<bool> {
        if self.release {
            return client.done(&client.ask("DELETE", RESERVATION, None)?).map(|()| true);
        }
        let is_strict = Cell::new(true);
        let ask = || -> anyhow::Result<StopAdvice> {
            // The command decides, because a node of 0.1.4 has another default.
            let cluster = client.cluster()?;
            is_strict.set(self.is_strict(&cluster));
            if self.reserve && cluster.stop_advice.allows_stop(is_strict.get()) {
                return client.reserve_stop(is_strict.get());
            }
            Ok(cluster.stop_advice)
        };
        let is_needless = || self.unless_gone.as_deref().is_some_and(pod_names::is_gone);
        let Some(advice) = client.wait_for_advice(self.waiting.deadline(), &ask, &is_needless)? else {
            match client.is_json {
                true => say!("{}", serde_json::json!({ "is_gone": true })),
                false => say!("the service of the nodes is gone, so all of them may be stopped"),
            }
            return Ok(true);
        };
        let is_allowed = advice.allows_stop(is_strict.get());
        if advice.wholeness.is_whole && !is_allowed {
            let flag = if self.strict { "without --strict and " } else { "" };
            note!("slipring: to accept the outage, repeat the command {flag}with --allow-outage");
        }
        // The exit code must not depend on these details.
        if !client.is_json
            && (self.reserve || !is_allowed)
            && let Ok(cluster) = client.ask_json("GET", "/v1/cluster", None)
        {
            match is_allowed {
                true => say!("the stop is reserved for this node"),
                false => status::tell_obstacles(&cluster)?,
            }
        }
        Ok(is_allowed)
    }

    /// Whether an outage forbids the stop.
    fn is_strict(&self, cluster: &Status) -> bool {
        let accepts_outage = self.allow_outage || self.unless_gone.is_some();
        self.strict || !accepts_outage && cluster.is_strict_by_default()
    }
}

impl Client {
    /// Waits until the cluster is whole, or until the deadline. Prints the state, and returns it.
    pub(super) fn wait_until_whole(&self, deadline: Option<Instant>) -> anyhow::Result<StopAdvice> {
        let advice = self.wait_for_advice(deadline, &|| self.stop_advice(), &|| false)?;
        Ok(advice.expect("nothing makes this wait needless"))
    }

    /// Returns `None` once the wait is needless.
    fn wait_for_advice(
        &self,
        deadline: Option<Instant>,
        ask: &dyn Fn() -> anyhow::Result<StopAdvice>,
        is_needless: &dyn Fn() -> bool,
    ) -> anyhow::Result<Option<StopAdvice>> {
        let mut told = Instant::now();
        loop {
            // This comes first: a reservation would outlast the pods, and a node without a majority answers slowly.
            if is_needless() {
                return Ok(None);
            }
            let is_over = deadline.is_none_or(|deadline| Instant::now() >= deadline);
            match ask() {
                Ok(advice) if advice.wholeness.is_whole || is_over => {
                    match self.is_json {
                        true => say!("{}", serde_json::to_string(&advice)?),
                        false => tell(&advice)?,
                    }
                    return Ok(Some(advice));
                }
                // A node that has just started may not respond yet.
                Err(error) if is_over => return Err(error),
                waited => {
                    if told.elapsed() >= TELL_EVERY {
                        told = Instant::now();
                        let reason = waited.map_or_else(
                            |error| error.to_string(),
                            |advice| advice.wholeness.reasons.into_iter().next().unwrap_or_default(),
                        );
                        note!("slipring: waiting: {reason}");
                    }
                }
            }
            std::thread::sleep(INTERVAL);
        }
    }

    fn stop_advice(&self) -> anyhow::Result<StopAdvice> {
        advice_in(&self.ask("GET", "/v1/cluster/ok-to-stop", None)?)
    }

    fn reserve_stop(&self, is_strict: bool) -> anyhow::Result<StopAdvice> {
        advice_in(&self.ask("POST", &format!("{RESERVATION}?strict={is_strict}"), None)?)
    }
}

/// A node advises against a stop with an error status, so the body decides.
fn advice_in(answer: &Answer) -> anyhow::Result<StopAdvice> {
    match serde_json::from_slice(&answer.body) {
        Ok(advice) => Ok(advice),
        Err(_) if answer.status >= 300 => bail!(answer.error()),
        Err(error) => Err(error).context("cannot read the response of the node"),
    }
}
