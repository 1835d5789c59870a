//! The votes of one cluster on unique names, as a service on a strong bucket with one shard.
//!
//! Each name is a key with its `record`. Every request also uses the `gate`, which has the cluster's place in its federation and its
//! fence. So a vote and a change of the members have one order. A log lists the names in the order of their first votes, in pages.
//!
//! Reading order: `claim`, `keys`, `record`, `gate`, `request`, `service`.

mod claim;
mod gate;
mod keys;
mod record;
mod request;
mod service;
#[cfg(test)]
mod tests;

pub use claim::Claim;
pub use gate::{Progress, Seat, Terms};
pub use keys::{GATE, RESERVED};
pub use record::Record;
pub use request::{Answer, Ask, Call, Reply, Request};
pub use service::{ACCEPTOR, Acceptor};
