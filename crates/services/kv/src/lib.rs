//! The key-value service: values, counters, expiry and conditions.
//!
//! Increments use mergeable counters, so concurrent increments on different replicas add up. For every other request
//! that reads before it writes, the coordinator decides after a quorum read.

mod bits;
mod bitwise;
mod common_runs;
mod comparison;
mod decimal;
mod events;
mod execute;
mod forwarded;
mod key;
mod payload;
mod precondition;
mod redis;
mod request;
mod service;
#[cfg(test)]
mod tests;

pub use bits::{BitField, BitOperation, Overflow};
pub use bitwise::Bitwise;
pub use bitwise::Tally;
pub use comparison::Comparison;
pub use decimal::{NoSum, sum as decimal_sum};
pub use events::events;
pub use execute::execute;
pub use key::{Key, Stored, Written};
pub use payload::InvalidPayload;
pub use redis::WRONG_TYPE;
pub use redis::{BitQuery, ComparingSet, MultiSet, RECORD_BYTES, part_of_string};
pub use request::{Condition, ExpireIf, Expiry, Found, Precondition, Request, Response, Tags};
pub use service::{KV, Kv};
