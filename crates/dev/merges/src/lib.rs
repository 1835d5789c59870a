//! Runs real commands on real replicas in memory, delivers their records singly, and compares every state with the oracle.
//!
//! Reading order: `case` has the steps of a history, `run` performs and judges them, and `search` generates and shrinks them.
//! `replica` stands in for the node around a bucket, and `redis` and `custom` are its clients.

mod case;
mod custom;
mod redis;
mod replica;
mod run;
mod search;

pub use case::{Case, Part, Step};
pub use search::{Breadth, check, counting, failure, pairs, schedules, sequence};
