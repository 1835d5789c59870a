//! The entries and tiles of all audit logs of a cluster, as a service for a strong bucket with one shard.
//!
//! Reading order: `request` is the interface. `records` reads and writes the keys, and notices a bucket that may have lost
//! changes. `log` appends and proves. The service signs nothing, because it runs before the commit.

mod log;
mod records;
mod request;
mod service;
#[cfg(test)]
mod tests;
pub mod tlog;

pub use request::{Answer, Call, Era, Head, LOGS_MAX, NoteChange, Query, Reply, Request, SYSTEM_PREFIX};
pub use service::{LOG_STORE, LogStore};
