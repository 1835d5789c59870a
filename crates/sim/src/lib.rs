//! Tests your service in simulated clusters: real nodes on a simulated clock, network and disk, with faults.
//!
//! Describe a [`Scenario`]: the requests of clients, and a rule for the answers. A [`Simulation`] runs it under `cargo test`, one
//! seed after the other. The same seed gives the same run, byte for byte. A failing seed is reduced to the fewest faults that
//! still make it fail. The panic message has its whole story, and `SLIPRING_SEED=` replays it.

#![cfg_attr(
    not(feature = "internals"),
    allow(
        dead_code,
        unreachable_pub,
        unused_imports,
        reason = "only `internals` exports Slipring's own scenarios"
    )
)]

// Clippy runs without the flag, and so shows that no other crate needs it.
#[cfg(not(any(tokio_unstable, clippy, doc)))]
compile_error!(
    "the simulator seeds tokio's scheduler, which needs a compiler flag. Add these two lines to the file \
     `.cargo/config.toml` of your project, and to RUSTFLAGS if you set that variable:\n\n\
     [build]\nrustflags = [\"--cfg\", \"tokio_unstable\"]\n"
);

mod alarms;
mod availability;
mod blobs;
mod channels;
mod check;
mod collections;
mod conversion;
mod drills;
mod faults;
mod federation;
mod fields;
mod forming;
mod guest;
mod history;
mod host;
mod hunt;
#[cfg(feature = "internals")]
pub mod internals;
mod journal;
mod kit;
mod ledger;
mod limits;
mod logs;
mod merging;
mod network;
mod one_client;
mod operator;
mod pairs;
mod plan;
mod pure;
mod recovery;
mod report;
mod run;
mod shrink;
mod sloppy;
mod strong;
mod supervisor;
mod swaps;
mod time;
mod transactions;
mod violation;
mod workload;
mod world;

pub use fastrand::Rng;
pub use kit::{Answer, Exchange, Failure, RequestOf, Scenario, Simulation};
