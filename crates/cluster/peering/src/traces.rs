//! The spans that a node records of sampled requests. The crate `telemetry` sends them to a collector.

mod recorder;
mod sampler;

pub use recorder::{OpenSpan, Span, Trace, Traces, current};
pub use sampler::{Callers, Sampler};
