//! Transports with real connections on loopback.

mod addresses;
mod clusters;
mod proofs;
