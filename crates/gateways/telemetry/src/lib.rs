//! Sends the traces and metrics of a node to a collector, with the OpenTelemetry protocol (OTLP) over HTTP.
//!
//! Reading order: `export` has the loop, `spans` and `metrics` convert, and `messages` has the protocol's messages.

mod collector;
mod export;
mod messages;
mod metrics;
mod spans;

pub use collector::{Collector, InvalidUrl};
pub use export::export;
