//! Faults on real processes: nodes behind fault proxies, Redis clients, and the simulator's checkers.
//!
//! A run is not deterministic, but its plan is: a seed gives the same faults at the same times. Reading order: `run` is the way
//! in and lists the phases; `plan` has the faults and `storm` carries them out. `process` is one node, `disk` its disk, `place`
//! its address, and `cluster` all nodes. `proxy` and `link` are the ways between them. `client` and `workload` are the load;
//! `copies` compares the disks. `recorded` checks the histories of other clients.

mod binary;
mod client;
mod cluster;
mod copies;
mod disk;
mod link;
mod place;
mod plan;
mod process;
mod proxy;
mod recorded;
mod report;
mod run;
mod storm;
mod story;
mod wait;
mod workload;

pub use binary::{Profile, build};
pub use place::namespaces_missing;
pub use plan::{Fault, KINDS, Plan};
pub use proxy::Traffic;
pub use recorded::verdicts;
pub use report::{Finding, Report};
pub use run::{Options, Watch, run};
pub use wait::interrupt;
