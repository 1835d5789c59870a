//! A seeded simulator: real nodes on a simulated clock, network and disk, with faults and checkers.
//!
//! A run is a seed: the same seed gives the same trace, byte for byte. Reading order: `run` is the way in and lists the
//! phases; `plan` has the faults and their times, `faults` carries them out, `ledger` keeps their effects. `world` is the
//! hosts and their network, `time` moves them. `workload` is the clients and `history` their operations; each rule in
//! `check` has its own file. `pure` runs the machines of the data path without nodes, many times faster. `strong` has the
//! runs on a strong bucket, and `federation` those with several clusters.

// Clippy runs without the flag, and so shows that no other crate needs it.
#[cfg(not(any(tokio_unstable, clippy, doc)))]
compile_error!(
    "the simulator seeds tokio's scheduler, which needs a compiler flag. Add these two lines to the file \
     `.cargo/config.toml` of your project, and to RUSTFLAGS if you set that variable:\n\n\
     [build]\nrustflags = [\"--cfg\", \"tokio_unstable\"]\n"
);

pub mod availability;
pub mod blobs;
mod channels;
pub mod check;
pub mod collections;
pub mod conversion;
mod drills;
mod faults;
pub mod federation;
mod fields;
pub mod forming;
mod guest;
mod history;
mod host;
mod hunt;
mod journal;
pub mod kit;
mod ledger;
mod limits;
pub mod logs;
pub mod merging;
mod network;
pub mod one_client;
mod operator;
mod pairs;
mod plan;
pub mod pure;
mod recovery;
mod report;
mod run;
mod shrink;
pub mod sloppy;
mod strong;
mod supervisor;
pub mod swaps;
mod time;
pub mod transactions;
mod violation;
mod workload;
mod world;

pub use fastrand::Rng;
pub use history::{Action, BucketKind, History, Operation, Outcome};
pub use hunt::{HUNTS, Hunt};
pub use kit::{Answer, Exchange, Scenario, Simulation};
pub use plan::{Crash, Fault, Harm, Part, Plan, RotationStep, Victims};
pub use report::Report;
pub use run::{Options, find_failure, run, run_all};
pub use shrink::shrink;
pub use slipring_model::Bug;
pub use strong::{degraded, growth, wrong_clocks};
pub use strong::{run_all_strong, run_strong};
pub use violation::Violation;
