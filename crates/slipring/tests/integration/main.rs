//! The library and the binary, through their public interfaces.

mod builder;
mod cells;
mod cluster_api;
mod collections;
#[cfg(feature = "server")]
mod commands;
mod compatibility;
mod discovery;
mod entities;
mod handles;
mod in_memory;
mod mistakes;
mod regions;
mod seats;
mod services;
mod strong;
mod transport;
mod versions;
