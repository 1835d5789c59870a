//! Transactions with conditions: if all conditions hold, one list of operations runs, and otherwise another one.
//!
//! A transaction is one request on several keys. It shares the keys of the key-value service in strong buckets.
//!
//! Source: etcd, the call `Txn`.

mod events;
mod outcome;
mod program;
mod request;
mod service;
#[cfg(test)]
mod tests;
mod write_set;

pub use outcome::{Found, Outcome, Refusal, Reply};
pub use program::{Action, Condition, LIST_ITEMS_MAX, Operation, Test, Txn};
pub use request::Request;
pub use service::{TXN, TxnService};
