//! Queues: a receiver leases a message, and the message returns unless the receiver acknowledges it.
//!
//! A queue is one key. Its header has counters, and each message is a cell under its id. Cells are sorted by region (live
//! or dead), by the time at which they become visible, and by the order of sending. A delay and a lease both move that time,
//! so no timer is needed: a receive takes the first cells that are visible.

mod header;
pub mod limits;
mod queue;
mod receipt;
mod record;
mod refusal;
mod request;
pub mod saved;
mod service;
#[cfg(test)]
mod tests;

pub use header::Stats;
pub use receipt::Receipt;
pub use refusal::Refusal;
pub use request::{Message, Outgoing, Request, Response};
pub use service::{QUEUES, Queues};
