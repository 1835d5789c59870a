//! Benchmarks of real nodes. `cargo xtask` runs each of them under the same name.

mod applications;
mod backup;
mod binary;
mod blobs;
mod client;
mod cluster;
mod compare;
mod comparison;
mod convergence;
mod cost;
mod distance;
mod document;
mod generator;
mod goals;
mod grpc;
mod hit_rates;
mod import;
mod instructions;
mod load;
mod logs;
mod moving;
mod names;
mod nats;
mod nodes;
mod overload;
mod parts;
mod peer;
mod plot;
mod processes;
mod protobuf;
mod protocol;
mod regions;
mod report;
mod sample;
mod scale;
mod scaling;
mod security;
mod selection;
mod space;
mod speed;
mod strong;
mod sustained;
mod table;
mod training;
mod types;

use anyhow::Result;
use clap::Parser;

/// Measures Slipring.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Compare Slipring with Redis, Valkey, memcached and etcd: throughput, latency, processor time, memory and disk space.
    /// Installs missing servers.
    Bench(compare::Options),
    /// Compare the share of reads that a full cache answers with that of Redis, on recent and on frequent keys.
    BenchCache(hit_rates::Options),
    /// Measure the purge of deleted keys, the repair of differing keys, their cost for a write, and the lag between regions.
    BenchConvergence(convergence::Options),
    /// Count the server's instructions per request, and compare them with docs/develop/instructions.md. Other work on the machine
    /// matters little. Installs valgrind if it is missing.
    BenchInstructions(instructions::Options),
    /// Measure the time and the memory of backups and restores, the size of an increment, and the latency of clients beside them.
    BenchBackup(backup::Options),
    /// Compare the S3 port with MinIO and Garage, and measure the memory for a very large object. Installs missing servers.
    BenchBlobs(blobs::Options),
    /// Measure the time and the memory of imports and exports, beside the time in which Redis loads the same file.
    BenchImport(import::Options),
    /// Measure the appends to an audit log on three nodes, each with its signed proof.
    BenchLog(logs::Options),
    /// Add a fourth node to three that hold many keys. Measures the move and its effect on clients.
    BenchMoving(moving::Options),
    /// Measure unique names over three clusters with 50 ms between them.
    BenchNames(names::Options),
    /// Measure the cost of nodes without clients in clusters of several sizes.
    BenchScaling {
        /// The numbers of nodes.
        #[arg(default_values_t = [3, 10, 20])]
        nodes: Vec<usize>,
    },
    /// Compare strong buckets with etcd, Redis and NATS JetStream, and measure idle shards and memory. Installs missing servers.
    BenchStrong(strong::Options),
    /// Compare the built-in buckets with Valkey under long loads of redis-benchmark. Installs missing programs.
    BenchSustained(sustained::Options),
    /// Compare collections, scripts and BullMQ with Valkey, and measure very large keys. Installs missing programs.
    BenchTypes(types::Options),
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
        Task::Bench(options) => compare::run(&options),
        Task::BenchCache(options) => hit_rates::run(&options),
        Task::BenchConvergence(options) => convergence::run(&options),
        Task::BenchInstructions(options) => instructions::run(&options),
        Task::BenchBackup(options) => backup::run(&options),
        Task::BenchBlobs(options) => blobs::run(&options),
        Task::BenchImport(options) => import::run(&options),
        Task::BenchLog(options) => logs::run(&options),
        Task::BenchMoving(options) => moving::run(&options),
        Task::BenchNames(options) => names::run(&options),
        Task::BenchScaling { nodes } => scaling::run(nodes),
        Task::BenchStrong(options) => strong::run(&options),
        Task::BenchSustained(options) => sustained::run(&options),
        Task::BenchTypes(options) => types::run(&options),
        Task::Cluster { nodes } => cluster::run(nodes),
        Task::Train { binary } => training::run(&binary),
    }
}
