//! Unique names over three clusters with a distance between them. Each request takes a name that no other one wants.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use xtask::shell::output;

use crate::binary::binary;
use crate::comparison::{Comparison, Round};
use crate::document::Section;
use crate::load::{Clients, Endpoint, Length, Load};
use crate::nodes;
use crate::peer::{Peer, Server, wait_until};
use crate::processes::Processes;
use crate::protocol::{Operation, Protocol};
use crate::regions::start_federation;

const SECTION: Section = Section {
    document: "docs/reference/benchmarks.md",
    begin: "<!-- written by cargo xtask bench-names --write -->\n",
};
/// The connections of each load: one for each node of a cluster, one for each node of the larger federation, and many.
const CLIENTS: [usize; 3] = [3, 9, 900];

/// The options of `cargo xtask bench-names`.
#[derive(Args)]
pub(crate) struct Options {
    /// The number of rounds. Each starts all clusters again.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// The seconds of each load.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(10..=3600))]
    seconds: u64,
    /// Measure this binary of Slipring, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Write the results to docs/reference.
    #[arg(long)]
    write: bool,
}

/// Three linked clusters.
struct Federation {
    name: &'static str,
    nodes_each: usize,
    binary: String,
}

/// Runs the loads and prints their table.
pub(crate) fn run(options: &Options) -> Result<()> {
    let (binary, time) = (binary(options.binary.as_ref())?, Duration::from_secs(options.seconds));
    let comparison = compare(&binary, options.rounds, time);
    let style = ProgressStyle::with_template("{elapsed_precise} {bar:30} {pos}/{len} {msg}")?;
    let progress = ProgressBar::new(comparison.steps()).with_style(style);
    let results = comparison.run(&progress)?;
    progress.finish_and_clear();
    let (processors, Options { rounds, seconds, .. }) = (std::thread::available_parallelism()?, options);
    let text =
        format!("{processors} processors, {rounds} rounds, loads of {seconds} s.\n{}", results.markdown());
    println!("{text}");
    if options.write { SECTION.write(&text) } else { Ok(()) }
}

/// The loads for a small and a larger federation, in this order.
pub(crate) fn compare(binary: &str, rounds: u32, time: Duration) -> Comparison {
    let peer = |(name, nodes_each)| Box::new(Federation { name, nodes_each, binary: binary.to_owned() }) as _;
    Comparison {
        name: "names",
        title: "Uncontested names. The ratio compares the processor time with that of single nodes",
        loads: CLIENTS.iter().map(|clients| format!("{clients} clients")).collect(),
        peers: [("Slipring (3 × 1 node)", 1), ("Slipring (3 × 3 nodes)", 3)].map(peer).into(),
        rounds,
        work: Box::new(move |server| take_names(server, time)),
    }
}

fn take_names(server: &mut Server<'_>, time: Duration) -> Result<Round> {
    let load = Load { operation: Operation::Set, pipeline: 1, length: Length::For(time) };
    let sample = |count: &usize| {
        // The protocol invents its names, but each port needs a key.
        let open = |endpoint: &Endpoint| Clients::open(endpoint, *count, endpoint.ports.len() as u32);
        server.measure_in_turn(open, |clients| clients.run(load))
    };
    Ok(Round { samples: CLIENTS.iter().map(sample).collect::<Result<_>>()?, figures: Vec::new() })
}

impl Peer for Federation {
    fn name(&self) -> &'static str {
        self.name
    }

    fn install(&mut self) -> Result<String> {
        Ok(output(&self.binary, &["--version"])?.split_whitespace().last().unwrap_or_default().to_owned())
    }

    fn start(&self, folder: &Path, processes: &mut Processes) -> Result<Endpoint> {
        let regions = start_federation(&self.binary, folder, self.nodes_each, processes)?;
        let all = || regions.iter().flat_map(|region| &region.nodes);
        all().try_for_each(|node| wait_until(|| nodes::has_all_voters(node, "names", 1, self.nodes_each)))?;
        let addresses: Vec<SocketAddr> = all().map(|node| node.http.parse()).collect::<Result<_, _>>()?;
        let (hosts, ports) = addresses.iter().map(|address| (address.ip(), address.port())).unzip();
        Ok(Endpoint { protocol: Protocol::Names, hosts, ports, slots: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_has_the_section() {
        SECTION.read().expect("a run can write its results");
    }
}
