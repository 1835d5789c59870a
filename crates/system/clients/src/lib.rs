//! The limits of a node's clients: connections, memory, rates, and the queue of pipelines under overload.
//!
//! `clients` limits all clients together, and `quotas` each user and each connection. `load` counts the requests that
//! clients wait for. `budget` divides the memory of the node into pools. This crate knows no key, replica or protocol.

mod budget;
mod clients;
mod load;
mod pool;
mod quotas;

pub use budget::{MemoryBudget, REQUEST_BYTES, Reservation};
pub use clients::{ClientLimits, ClientMetrics, Clients, UserLimits, counted};
pub use load::{Load, Promise, Waiting};
pub use pool::{ClientMemory, Held};
pub use quotas::{ConnectionRate, Quotas, Seat};
