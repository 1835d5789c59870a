//! Slipring's own scenarios and checkers, for the command line of the simulator and for tests. Programs use the kit instead.
//!
//! Reading order: `run` is the way in and lists the phases; `plan` has the faults and their times, `faults` carries them out,
//! `ledger` keeps their effects. `world` is the hosts and their network, `time` moves them. `workload` is the clients and
//! `history` their operations; each rule in `check` has its own file. `pure` runs the machines of the data path without nodes,
//! many times faster. `strong` has the runs on a strong bucket, and `federation` those with several clusters.

#![allow(missing_docs, reason = "each module is documented where it is defined")]

pub use crate::history::{Action, BucketKind, History, Operation, Outcome};
pub use crate::hunt::{HUNTS, Hunt};
pub use crate::plan::{Crash, Fault, Harm, Part, Plan, RotationStep, Victims};
pub use crate::report::Report;
pub use crate::run::{Options, find_failure, run, run_all};
pub use crate::shrink::shrink;
pub use crate::strong::{degraded, growth, wrong_clocks};
pub use crate::strong::{run_all_strong, run_strong};
pub use crate::violation::Violation;
pub use slipring_model::Bug;

pub mod alarms {
    pub use crate::alarms::*;
}

pub mod availability {
    pub use crate::availability::*;
}

pub mod blobs {
    pub use crate::blobs::*;
}

pub mod check {
    pub use crate::check::*;
}

pub mod collections {
    pub use crate::collections::*;
}

pub mod conversion {
    pub use crate::conversion::*;
}

pub mod federation {
    pub use crate::federation::*;
}

pub mod forming {
    pub use crate::forming::*;
}

pub mod logs {
    pub use crate::logs::*;
}

pub mod merging {
    pub use crate::merging::*;
}

pub mod one_client {
    pub use crate::one_client::*;
}

pub mod pure {
    pub use crate::pure::*;
}

pub mod sloppy {
    pub use crate::sloppy::*;
}

pub mod swaps {
    pub use crate::swaps::*;
}

pub mod transactions {
    pub use crate::transactions::*;
}
