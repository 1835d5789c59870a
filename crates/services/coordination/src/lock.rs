//! Locks: one holder at a time has a lease on a key, and a fencing token that is greater than all earlier ones.
//!
//! A lock is the value of its key, and the lease is the expiry of that value. So a lock and a Redis `SET NX PX` on the same key
//! exclude each other.

mod request;
mod service;
#[cfg(test)]
mod tests;
mod value;

pub use request::{HOLDER_BYTES_MAX, Holding, Refusal, Request, Response, TTL_MS_DEFAULT, TTL_MS_MAX};
pub use service::{LOCKS, Locks};
