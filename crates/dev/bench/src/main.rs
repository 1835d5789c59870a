//! Benchmarks of real nodes, which `cargo xtask bench` runs.
//!
//! `table` lists the rows. For each row, `driver` starts one `system` after the other, runs a load (`measure`) or one of the
//! `scenarios` on it, and gives the `figures` to `report`.

mod client;
mod cluster;
mod confined;
mod distance;
mod driver;
mod figures;
mod grpc;
mod load;
mod measure;
mod nats;
mod nodes;
mod processes;
mod protobuf;
mod protocol;
mod regions;
mod report;
mod s3;
mod scenarios;
mod setup;
mod syncs;
mod system;
mod table;
mod template;
mod training;

use anyhow::Result;
use clap::Parser;

/// Released names of commands, and the groups of rows that each measures.
const ALIASES: [(&str, &str); 13] = [
    ("bench-backup", "backup"),
    ("bench-blobs", "blobs"),
    ("bench-cache", "hit-rate"),
    ("bench-convergence", "convergence"),
    ("bench-import", "import"),
    ("bench-instructions", "instructions"),
    ("bench-log", "log"),
    ("bench-moving", "moving"),
    ("bench-names", "names"),
    ("bench-scaling", "scaling"),
    ("bench-strong", "raft queues idle memory/strong3 memory/synced3"),
    ("bench-sustained", "cache quorum quorum3 ten-million beyond-memory space"),
    ("bench-types", "types hashes large-key large-key-events bullmq"),
];

/// Measures Slipring.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Measure rows of the benchmark table on Slipring and its peers, in turns. Installs missing programs.
    Bench(driver::Options),
    /// Start nodes on this machine and leave them running until Ctrl-C.
    Cluster {
        /// The number of nodes.
        #[arg(default_value_t = 3)]
        nodes: usize,
    },
    /// Send typical loads to a binary that counts its branches.
    Train {
        /// The binary.
        binary: String,
    },
}

fn main() -> Result<()> {
    match Task::parse_from(expand_alias(std::env::args().collect())) {
        Task::Bench(options) => driver::run(&options),
        Task::Cluster { nodes } => cluster::run(nodes),
        Task::Train { binary } => training::run(&binary),
    }
}

fn expand_alias(mut arguments: Vec<String>) -> Vec<String> {
    let task = arguments.get(1).map(String::as_str);
    if let Some((_, groups)) = ALIASES.iter().find(|(alias, _)| Some(*alias) == task) {
        let words = std::iter::once("bench").chain(groups.split(' '));
        arguments.splice(1..2, words.map(str::to_owned));
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_alias_selects_rows_and_keeps_its_options() {
        for (alias, _) in ALIASES {
            let line = expand_alias(["xtask", alias, "--list"].map(str::to_owned).into());
            assert_eq!(line[1], "bench");
            assert_eq!(line[line.len() - 1], "--list");
            assert!(!table::select(&line[2..line.len() - 1]).unwrap().is_empty());
        }
    }
}
