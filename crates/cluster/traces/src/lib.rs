//! The spans that a node records of sampled requests. The crate `telemetry` sends them to a collector.

mod traces;

pub use traces::{OpenSpan, Span, Trace, Traces, current};
