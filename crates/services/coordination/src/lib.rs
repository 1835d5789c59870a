//! The services with which programs coordinate: locks, rate limits and conditional transactions.

pub mod limiter;
pub mod lock;
pub mod txn;
