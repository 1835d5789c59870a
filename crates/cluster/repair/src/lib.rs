//! Replicas that differ and data that moves: comparison, healing, moves and removal.
//!
//! Reading order: `repair` starts the workers. `exchange` compares partitions, and `in_step` records which peers are in
//! step. `hints` delivers single keys, and `heal` replaces damaged records. `moves` takes partitions over and removes
//! old ones. `upkeep` counts keys, scrubs records and drops expired values. `deleted` removes deleted buckets.

mod deleted;
mod exchange;
mod heal;
mod hints;
mod in_step;
mod metrics;
mod moves;
mod rebuild;
mod repair;
mod replacement;
mod room;
mod sweep;
mod upkeep;
mod watchdog;
mod wholeness;

pub use moves::HeldPartitions;
pub use repair::{Intervals, Repair};
pub use wholeness::Wholeness;
