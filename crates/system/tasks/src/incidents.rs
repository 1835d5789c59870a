//! Refusals, drops and disconnections: each has a counter, and a line in the log at a bounded rate.
//!
//! Each reason has its own limit of lines, so a frequent reason hides no rare one. The counts belong to the process: if a
//! program runs several nodes, each shows the sum.

use std::fmt::Display;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
pub use prometheus_client::registry::Registry;

/// The most characters of a detail in the log.
const DETAIL_CHARS_MAX: usize = 400;

/// Declares the reasons of one metric as an enum. Each has its label, its level in the log, and its sentence.
#[macro_export]
macro_rules! incidents {
    (
        $(#[$doc:meta])* $visibility:vis enum $name:ident in $metric:literal, $help:literal;
        $($variant:ident = $label:literal, $level:ident, $sentence:literal;)+
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $visibility enum $name {
            $(#[doc = $sentence] $variant,)+
        }

        impl $name {
            /// Adds the metric to `registry`. Each reason begins at 0, so that its first case shows as a rise.
            $visibility fn register(registry: &mut $crate::Registry) {
                Self::counts().register(registry, $metric, $help);
            }

            /// Counts a case, and writes it to the log unless this reason has had too many lines.
            $visibility fn note(self, detail: impl ::std::fmt::Display) {
                self.count();
                self.log(&detail);
            }

            // Not generic, because the events of all reasons are much code.
            fn log(self, detail: &dyn ::std::fmt::Display) {
                match self {
                    $(Self::$variant => {
                        static LIMIT: $crate::LogLimit = $crate::LogLimit::new();
                        if let Some(left_out) = LIMIT.admit() {
                            let left_out = Some(left_out).filter(|lines| *lines > 0);
                            let detail = $crate::IncidentCounts::shorten(detail);
                            ::tracing::event!(::tracing::Level::$level, reason = $label, detail, left_out, $sentence);
                        }
                    })+
                }
            }

            /// Counts a case that the log has already.
            $visibility fn count(self) {
                Self::counts().add(match self {
                    $(Self::$variant => $label,)+
                });
            }

            fn counts() -> &'static $crate::IncidentCounts {
                static COUNTS: ::std::sync::LazyLock<$crate::IncidentCounts> =
                    ::std::sync::LazyLock::new(|| $crate::IncidentCounts::new(&[$($label),+]));
                &COUNTS
            }
        }
    };
}

/// The counters of an enum that [`incidents`] declares.
#[derive(Debug)]
pub struct IncidentCounts(Family<[(&'static str, &'static str); 1], Counter>);

impl IncidentCounts {
    /// A counter at 0 for each reason.
    #[must_use]
    pub fn new(reasons: &[&'static str]) -> Self {
        let family: Family<_, Counter> = Family::default();
        for reason in reasons {
            drop(family.get_or_create(&[("reason", *reason)]));
        }
        Self(family)
    }

    /// Adds the counters to a registry, as one metric with the label `reason`.
    pub fn register(&self, registry: &mut Registry, name: &str, help: &str) {
        registry.register(name, help, self.0.clone());
    }

    /// Counts one incident.
    pub fn add(&self, reason: &'static str) {
        self.0.get_or_create(&[("reason", reason)]).inc();
    }

    /// A detail may repeat the input of a client, which has any length.
    #[must_use]
    pub fn shorten(detail: &dyn Display) -> String {
        detail.to_string().chars().take(DETAIL_CHARS_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    incidents! {
        enum Refusal in "refusals", "Refusals";
        Full = "full", WARN, "the queue is full";
        Late = "late", INFO, "the request is late";
    }

    #[test]
    fn every_case_counts_and_every_reason_has_a_series() {
        let (mut registry, mut text) = (Registry::default(), String::new());
        Refusal::register(&mut registry);
        (0..100).for_each(|number| Refusal::Full.note(number));
        prometheus_client::encoding::text::encode(&mut text, &registry).expect("a string takes all");
        for (refusal, line) in [(Refusal::Full, "\"full\"} 100\n"), (Refusal::Late, "\"late\"} 0\n")] {
            assert!(text.contains(line), "{refusal:?}: {text}");
        }
    }
}
