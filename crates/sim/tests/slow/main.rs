//! Simulations that take too long for the usual test run.

mod forming;
mod health;
mod seeds;
