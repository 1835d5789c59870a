//! Benchmarks of real nodes, which `cargo xtask bench` runs.
//!
//! `table` lists the rows. For each row, `driver` starts one `system` after the other, runs a load (`measure`) or one of the
//! `scenarios` on it, and gives the `figures` to `report`.

mod client;
mod cluster;
mod confined;
mod distance;
mod distant_target;
mod driver;
mod figures;
mod grpc;
mod load;
mod manual;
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

/// Measures Slipring.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Measure rows of the benchmark table on Slipring and its peers, in turns. Installs missing programs.
    Bench(Box<driver::Options>),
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
    match Task::parse() {
        Task::Bench(options) => driver::run(&options),
        Task::Cluster { nodes } => cluster::run(nodes),
        Task::Train { binary } => training::run(&binary),
    }
}
