//! Discovery: addresses that a node can contact first.
//!
//! Discovery does nothing else. Its sources may fail, be outdated or return false addresses at any time, and
//! they never decide which nodes are members. [`StaticSeeds`] is a fixed list from the operator. [`Sources`]
//! are lists on other systems. Each has its own task, with retries and a limit for its addresses.

mod address;
mod announcement;
mod backoff;
#[cfg(feature = "libp2p")]
mod dht;
mod discovery;
mod dns;
#[cfg(feature = "etcd")]
mod etcd;
mod follower;
pub mod http;
mod incident;
#[cfg(feature = "kubernetes")]
mod kubernetes;
mod location;
mod registry;
mod resolv_conf;
mod seeds;
mod source;
mod sources;
#[cfg(feature = "zookeeper")]
mod zookeeper;

pub use address::InvalidAddress;
pub use discovery::Discovery;
pub use incident::SourceIncident;
pub use location::{InvalidLocation, without_password};
pub use registry::book::{ADDRESSES_MAX, Book, Refusal, TTL};
pub use seeds::StaticSeeds;
pub use sources::{InvalidSource, Sources};
