//! Sends the traces and metrics of a node to a collector, with the OpenTelemetry protocol (OTLP) over HTTP.
//!
//! Reading order: `config` reads the `variables` of OpenTelemetry. `export` has the loops, `delivery` repeats a request, and
//! `connection` sends it. `spans` and `metrics` convert, and `messages` has the protocol's messages.

mod collector;
mod config;
mod connection;
mod delivery;
mod export;
mod incident;
mod messages;
mod metrics;
mod spans;
mod variables;

pub use collector::{Collector, InvalidUrl};
pub use config::{Chosen, Config, INTERVALS_MS, SHARES};
pub use export::Exporter;
