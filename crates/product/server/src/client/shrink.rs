//! `slipring shrink`: removes the last of the numbered nodes, such as the pods of a StatefulSet.
//!
//! Each step follows from the present members, so the command can be repeated, and its node may be one of those that leave.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use serde_json::json;
use slipring_client::grammar::SECONDS;
use slipring_client::output::{note, say};
use slipring_http_client::NoResponse;
use slipring_model::copies::ON_ALL_NODES;
use slipring_node::Status;
use slipring_ring::{Addresses, NodeState};

use super::{Client, Override, Waiting, few, pod_names, titled};

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval between two messages about the progress.
const TELL_EVERY: Duration = Duration::from_secs(10);
/// The command fails if no node answers for this long. A service needs some seconds to pass over a node that has left.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The options of `slipring shrink`.
#[derive(clap::Args)]
pub(crate) struct Shrink {
    /// The name or the peer address of the nodes, with * in place of the number, such as 'slipring-*'.
    #[arg(value_parser = Pattern::parse)]
    pattern: Pattern,
    /// The number of nodes that stay. They are numbered from 0.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    to: u32,
    /// In a pod of Kubernetes: succeed if no node can be reached, and its namespace has no such POD.SERVICE.
    #[arg(long, value_name = "NAME")]
    unless_gone: Option<String>,
    /// The time limit, in seconds or with units. The nodes continue to leave after it.
    #[arg(long, value_name = "TIME", default_value_t = 86_400, value_parser = SECONDS)]
    timeout: u64,
    #[command(flatten)]
    force: Override,
}

/// The text around the number of a node.
#[derive(Clone)]
struct Pattern {
    before: String,
    after: String,
}

impl Pattern {
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text.split_once('*') {
            Some((before, after)) if !after.contains('*') => {
                Ok(Self { before: before.to_owned(), after: after.to_owned() })
            }
            _ => Err("must have one * in place of the number, as in 'slipring-*'"),
        }
    }

    fn number_of(&self, addresses: &Addresses) -> Option<u32> {
        [&addresses.name, &addresses.peer].into_iter().find_map(|text| {
            let digits = text.strip_prefix(self.before.as_str())?.strip_suffix(self.after.as_str())?;
            digits.parse().ok()
        })
    }
}

impl Shrink {
    pub(crate) fn run(&self, client: &Client) -> anyhow::Result<()> {
        // A pod that is pending has no name either, and its node is a member. So the cluster decides if it can.
        let is_gone = || self.unless_gone.as_deref().is_some_and(pod_names::is_gone);
        let outcome = match status(client) {
            Err(error) if error.is::<NoResponse>() && is_gone() => {
                "no node can be reached and the pod is gone, so no node was removed; see `slipring status` later"
                    .to_owned()
            }
            cluster => {
                self.remove_surplus(client, cluster?)?;
                format!("no node with the number {} or above is left", self.to)
            }
        };
        match client.is_json {
            true => say!("{}", json!({ "ok": true })),
            false => say!("{outcome}"),
        }
        Ok(())
    }

    fn remove_surplus(&self, client: &Client, mut cluster: Status) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut told = began;
        self.begin(client, &cluster)?;
        loop {
            let left = cluster.nodes.iter().filter(|node| self.is_surplus(&node.addresses)).count();
            if left == 0 {
                return Ok(());
            }
            ensure!(
                began.elapsed().as_secs() < self.timeout,
                "{left} nodes are still members after the time limit; keep them running, see `slipring status`, and repeat this command"
            );
            if told.elapsed() >= TELL_EVERY {
                told = Instant::now();
                note!("slipring: {left} nodes are leaving, {} partitions moving", cluster.moving);
            }
            std::thread::sleep(INTERVAL);
            cluster = status(client)?;
        }
    }

    /// Lets all surplus nodes leave in one change, so that data moves once, and a refusal removes none of them.
    fn begin(&self, client: &Client, cluster: &Status) -> anyhow::Result<()> {
        ensure!(
            cluster.nodes.iter().any(|node| self.pattern.number_of(&node.addresses).is_some()),
            "no member has the name or the peer address {}*{}; nothing was changed: `slipring status` shows the names",
            self.pattern.before,
            self.pattern.after
        );
        let mut leaving = Vec::new();
        for node in &cluster.nodes {
            if !self.is_surplus(&node.addresses) || matches!(node.state, NodeState::Leaving | NodeState::Lost)
            {
                continue;
            }
            if node.id != cluster.node && !node.is_connected {
                bail!(
                    "node {} does not answer, so it cannot hand over its data; nothing was changed: start it, or run \
                     `slipring remove --lost {}`",
                    titled(node.id, "", &node.addresses),
                    node.id.short()
                );
            }
            leaving.push(json!({ "node": node.id.to_string(), "state": NodeState::Leaving }));
        }
        if leaving.is_empty() {
            return Ok(());
        }
        let body = json!({ "changes": leaving });
        let changed = client.change(("POST", "/v1/layout/changes"), body, &self.force, &Waiting::default());
        let staying = cluster.nodes.iter().filter(|node| !self.is_surplus(&node.addresses)).count();
        let too_large = cluster.buckets.iter().filter(|bucket| {
            usize::from(bucket.policy.replicas) > staying && bucket.policy.replicas != ON_ALL_NODES
        });
        let too_large: Vec<String> = too_large.map(|bucket| bucket.name.to_string()).collect();
        match changed {
            Err(error) if !too_large.is_empty() => bail!(
                "{error:#}\nthese buckets have more copies than nodes would stay: {}; keep more nodes, or first run \
                 `slipring bucket set NAME --replicas COPIES`",
                few(&too_large)
            ),
            changed => changed,
        }
    }

    fn is_surplus(&self, addresses: &Addresses) -> bool {
        self.pattern.number_of(addresses).is_some_and(|number| number >= self.to)
    }
}

/// The status of the cluster, from the first node that answers.
fn status(client: &Client) -> anyhow::Result<Status> {
    let began = Instant::now();
    loop {
        match client.cluster() {
            Err(_) if began.elapsed() < SILENCE_MAX => std::thread::sleep(INTERVAL),
            answer => return answer,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_stands_for_the_star() {
        let number = |pattern: &str, name: &str| {
            let addresses = Addresses {
                peer: "db-12.db-peers.blue.svc:7946".to_owned(),
                name: name.to_owned(),
                ..Addresses::default()
            };
            Pattern::parse(pattern).expect("a pattern").number_of(&addresses)
        };
        assert_eq!(number("db-*", "db-3"), Some(3));
        assert_eq!(number("db-*", "db-eu-3"), None);
        assert_eq!(number("db-*.db-peers.blue.svc:7946", "other"), Some(12));
        assert_eq!(number("db-*.db-peers.green.svc:7946", "db-12"), None);
        assert!(Pattern::parse("db-").is_err() && Pattern::parse("*-*").is_err());
    }
}
