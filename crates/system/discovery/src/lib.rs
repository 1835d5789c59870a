//! Discovery: addresses that a node can contact first.
//!
//! Discovery does nothing else. Its sources may fail, be outdated or return false addresses at any time, and
//! they never decide which nodes are members. [`StaticSeeds`] is a fixed list from the operator. [`Sources`]
//! are lists on other systems. Each has its own task, with retries and a limit for its addresses.

#![cfg_attr(
    not(all(feature = "dns", feature = "registries")),
    allow(dead_code, reason = "the sources share these helpers")
)]

mod address;
mod announcement;
mod backoff;
mod book;
#[cfg(feature = "libp2p")]
mod dht;
mod discovery;
#[cfg(feature = "dns")]
mod dns;
#[cfg(feature = "etcd")]
mod etcd;
mod follower;
#[cfg(feature = "registries")]
pub mod http;
mod incident;
#[cfg(feature = "kubernetes")]
mod kubernetes;
mod location;
#[cfg(feature = "registries")]
mod registry;
mod seeds;
mod source;
mod sources;
#[cfg(feature = "zookeeper")]
mod zookeeper;

pub use address::InvalidAddress;
pub use book::{ADDRESSES_MAX, Book, Refusal, TTL};
pub use discovery::Discovery;
pub use incident::SourceIncident;
pub use location::{InvalidLocation, without_password};
pub use seeds::StaticSeeds;
pub use sources::{InvalidSource, Sources};
