//! Decides which requests are recorded.
//!
//! Source: the OpenTelemetry specification, "Sampling" and "TraceState: Probability Sampling".

use slipring_model::TraceContext;

/// The lowest bits of the id of a trace are random.
const RANDOM_BITS: u32 = 56;

/// The choice of the requests that a node records.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sampler {
    /// The share of the traces that are recorded, from 0 to 1.
    pub share: f64,
    /// The effect of the header `traceparent`.
    pub callers: Callers,
}

/// The effect of the trace of a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// A request is recorded if its caller records it.
    Decide,
    /// A request continues the trace of its caller, and the share decides.
    Continue,
    /// Each request begins a trace.
    Ignored,
}

impl Sampler {
    /// The trace and the parent of a request, if it is recorded. `draw` returns random numbers.
    pub(crate) fn sample(self, header: Option<&str>, draw: impl Fn() -> u64) -> Option<(u128, Option<u64>)> {
        match header.filter(|_| self.callers != Callers::Ignored).and_then(TraceContext::of_header) {
            Some((caller, is_recorded)) => {
                let is_chosen =
                    if self.callers == Callers::Decide { is_recorded } else { self.has(caller.trace) };
                is_chosen.then_some((caller.trace, Some(caller.span)))
            }
            None => {
                let low = u128::from(draw());
                self.has(low).then(|| (u128::from(draw()) << 64 | low, None))
            }
        }
    }

    /// The id decides, so that all programs with the same share record the same traces.
    fn has(self, trace: u128) -> bool {
        let all = 1_u128 << RANDOM_BITS;
        trace % all >= ((1.0 - self.share) * all as f64) as u128
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_or_share_decides() {
        let header = |flag| format!("00-{:032x}-{:016x}-{flag}", 3_u128 << 54, 7);
        for (share, callers, flag, parent) in [
            (0.0, Callers::Decide, "01", Some(Some(7))),
            (1.0, Callers::Decide, "00", None),
            (0.25, Callers::Continue, "00", Some(Some(7))),
            (0.24, Callers::Continue, "01", None),
            (1.0, Callers::Ignored, "00", Some(None)),
            (0.0, Callers::Ignored, "01", None),
        ] {
            let sampled = Sampler { share, callers }.sample(Some(&header(flag)), || u64::MAX);
            assert_eq!(sampled.map(|(_, parent)| parent), parent, "{share} {callers:?} {flag}");
        }
    }
}
