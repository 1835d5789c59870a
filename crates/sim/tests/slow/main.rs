//! Simulations that take too long for the usual test run.

mod degraded;
mod forming;
mod growth;
mod health;
mod mutants;
mod seeds;
mod wrong_clocks;
