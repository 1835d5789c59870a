//! Gossip in simulated clusters, and with random input.

mod convergence;
mod properties;
