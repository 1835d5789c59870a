//! The rate limiter: counts requests for a key as long as a rule allows them.
//!
//! The coordinator of a key decides after a quorum read, so it knows every request that was counted and answered before. The value
//! of a key is its ledger: it has a tally for each coordinator, and the tallies add up when copies merge.

mod judge;
mod ledger;
mod redis;
mod rule;
mod service;
#[cfg(test)]
mod tests;

pub use judge::Verdict;
pub use rule::{Algorithm, Rate, Rule};
pub use service::{LIMITER, Limiter, Request, Response};
