//! The limits of a node's clients: connections, memory, rates, and the queue of pipelines under overload.
//!
//! `clients` limits all clients together, and `quotas` each user and each connection. `load` counts the requests that
//! clients wait for. This crate knows no key, replica or protocol.

mod clients;
mod load;
mod quotas;

pub use clients::{ClientLimits, ClientMemory, ClientMetrics, Clients, Held, UserLimits, counted};
pub use load::{Load, Promise, Waiting};
pub use quotas::{ConnectionRate, Quotas, Seat};
