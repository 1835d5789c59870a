//! `slipring top`: a table with the load of each node, which refreshes itself.

mod durations;
mod screen;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use anyhow::Context;
use indicatif::HumanBytes;
use serde::Serialize;
use slipring_client::output::{say, visible, wrapped};
use slipring_client::tls;
use slipring_model::NodeId;
use slipring_node::{NodeStatus, Status};

use crate::client::{Client, table};
use durations::Durations;
use screen::Screen;

/// The time between the two samples of a single table.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time limits for the state of the cluster, and for the statistics of a node.
const STATUS_TIME: Duration = Duration::from_secs(2);
const STATISTICS_TIME: Duration = Duration::from_millis(500);

/// The options of `top`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Print one table, with the load of one second.
    #[arg(long)]
    once: bool,
}

/// The counters of all nodes at one time.
struct Sample {
    at: Instant,
    status: Status,
    durations: BTreeMap<NodeId, Durations>,
}

/// The load of one node. A number is absent if the node did not tell it.
#[derive(Serialize)]
struct Load {
    id: NodeId,
    name: String,
    state: &'static str,
    requests_per_second: Option<u64>,
    /// The microseconds that half of all requests did not exceed, and those that 99 % did not exceed.
    p50_micros: Option<u64>,
    p99_micros: Option<u64>,
    in_flight: Option<u64>,
    keys: Option<u64>,
    hints: Option<u64>,
    memory_bytes: Option<u64>,
    disk_free_bytes: Option<u64>,
}

/// Shows the load until a key ends it. Prints one table if the output is not a terminal.
pub(crate) fn run(options: &Options, url: Option<&str>, is_json: bool) -> anyhow::Result<()> {
    let mut ports = VecDeque::from([url.map(str::to_owned)]);
    let mut before = sample(&mut ports)?;
    if options.once || is_json || !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        std::thread::sleep(INTERVAL);
        let now = sample(&mut ports)?;
        let loads = now.loads(&before);
        match is_json {
            true => say!("{}", serde_json::to_string(&loads)?),
            false => say!("{}", now.describe(&loads)),
        }
        return Ok(());
    }
    let screen = Screen::open()?;
    loop {
        match sample(&mut ports) {
            Ok(now) => {
                screen.show(&format!("{}\nq: quit", now.describe(&now.loads(&before))))?;
                // A key other than q refreshes the table early.
                if now.seconds_since(&before).is_some() {
                    before = now;
                }
            }
            Err(error) => screen.show(&format!("{error:#}\nq: quit"))?,
        }
        if screen.is_ended() {
            return Ok(());
        }
    }
}

/// Asks the first node for the state of the cluster, or the next ones if it does not answer.
fn sample(ports: &mut VecDeque<Option<String>>) -> anyhow::Result<Sample> {
    let mut failure = None;
    // The next refresh goes on with the next nodes, so the keys never wait long.
    for _ in 0..ports.len().min(2) {
        let port = ports.front().context("there is a port")?.clone();
        match Client::new(port.as_deref(), false, STATUS_TIME).cluster() {
            Ok(status) => {
                ports.truncate(1);
                let others = status.nodes.iter().map(|node| &node.addresses.http);
                ports.extend(
                    others.filter(|address| !address.is_empty()).map(|address| Some(url_of(address))),
                );
                return Ok(Sample::of(status, port.as_deref()));
            }
            Err(error) => failure = Some(error),
        }
        ports.rotate_left(1);
    }
    Err(failure.context("there is a port")?)
}

/// The URL of another node, which has TLS if the first one has it.
fn url_of(address: &str) -> String {
    format!("{}://{address}", if tls::of_clients().is_some() { "https" } else { "http" })
}

impl Sample {
    /// `asked` is the URL that has told the status.
    fn of(status: Status, asked: Option<&str>) -> Self {
        let durations = std::thread::scope(|scope| {
            let nodes = status.nodes.iter().filter(|node| node.is_connected);
            let ask = |node: &NodeStatus| {
                let url = url_of(&node.addresses.http);
                Durations::ask(if node.id == status.node { asked } else { Some(&url) }, STATISTICS_TIME)
            };
            let asked = nodes.map(|node| (node.id, scope.spawn(move || ask(node))));
            let asked: Vec<_> = asked.collect();
            asked.into_iter().filter_map(|(id, told)| Some((id, told.join().ok()??))).collect()
        });
        Self { at: Instant::now(), status, durations }
    }

    /// The time since an earlier sample. `None` if it is too short for a rate.
    fn seconds_since(&self, before: &Self) -> Option<f64> {
        let time = self.at.duration_since(before.at);
        (time >= INTERVAL / 2).then_some(time.as_secs_f64())
    }

    /// The load of each node since an earlier sample.
    fn loads(&self, before: &Self) -> Vec<Load> {
        self.status.nodes.iter().map(|node| self.load(node, before)).collect()
    }

    fn load(&self, node: &NodeStatus, before: &Self) -> Load {
        let own = node.own.as_ref();
        let earlier = before.status.nodes.iter().find(|other| other.id == node.id);
        let requests = earlier.and_then(|earlier| earlier.own.as_ref()).zip(own);
        let requests = requests.map(|(earlier, own)| own.requests.saturating_sub(earlier.requests));
        let durations = before.durations.get(&node.id).zip(self.durations.get(&node.id));
        let percentile = |share| durations.and_then(|(earlier, now)| now.percentile_since(earlier, share));
        Load {
            id: node.id,
            name: visible(&node.addresses.name),
            state: if node.is_connected { node.state.word() } else { "UNREACHABLE" },
            requests_per_second: requests
                .zip(self.seconds_since(before))
                .map(|(requests, seconds)| (requests as f64 / seconds).round() as u64),
            p50_micros: percentile(0.5),
            p99_micros: percentile(0.99),
            in_flight: own.map(|own| own.in_flight),
            keys: own.map(|own| own.keys),
            hints: own.map(|own| own.hints),
            memory_bytes: own.map(|own| own.memory.used),
            disk_free_bytes: own.map(|own| own.disk.free).filter(|free| *free != u64::MAX),
        }
    }

    /// A line about the cluster, and a table of its nodes.
    fn describe(&self, loads: &[Load]) -> String {
        let mut nodes = table(&[
            "node",
            "name",
            "state",
            "requests/s",
            "p50 µs",
            "p99 µs",
            "in flight",
            "keys",
            "hints",
            "in-memory data",
            "disk free",
        ])
        .optional(&["in flight", "hints", "p50 µs", "in-memory data", "disk free", "name"]);
        let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        let bytes =
            |bytes: Option<u64>| bytes.map_or_else(|| "-".to_owned(), |bytes| HumanBytes(bytes).to_string());
        for load in loads {
            nodes.add_row([
                load.id.short(),
                load.name.clone(),
                load.state.to_owned(),
                number(load.requests_per_second),
                number(load.p50_micros),
                number(load.p99_micros),
                number(load.in_flight),
                number(load.keys),
                number(load.hints),
                bytes(load.memory_bytes),
                bytes(load.disk_free_bytes),
            ]);
        }
        let Status { cluster, moving, under_replicated, epoch, .. } = &self.status;
        let requests: u64 = loads.iter().filter_map(|load| load.requests_per_second).sum();
        let summary = format!(
            "cluster {}, layout {epoch}, {requests} requests/s, {moving} partitions moving, {under_replicated} with too few copies",
            cluster.short()
        );
        format!("{}\n{nodes}", wrapped(&summary))
    }
}
