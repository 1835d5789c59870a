//! The spans that a node records of sampled requests. The crate `telemetry` sends them to a collector.

mod sampler;
mod traces;

pub use sampler::{Callers, Sampler};
pub use traces::{OpenSpan, Span, Trace, Traces, current};
