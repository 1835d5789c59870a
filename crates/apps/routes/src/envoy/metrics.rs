//! The decisions on the descriptors of Envoy, by domain, limit and result.
//!
//! Invariant: neither clients nor files can cause more than a fixed number of series.

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use slipring_node::Node;

/// Once there are this many series, values from requests get no series of their own.
const DETAILED_SERIES_MAX: usize = 1_000;
/// Once there are this many series, further limits share the name [`OTHERS`].
const SERIES_MAX: usize = 5_000;
const OTHERS: &str = "(others)";
/// The most letters of a label.
const LETTERS_MAX: usize = 200;

type Labels = [(&'static str, String); 3];

/// The names under which a descriptor counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Names {
    /// Empty if no file has the domain.
    pub(super) domain: String,
    /// Empty if the descriptor has no limit.
    pub(super) limit: String,
    /// The name with values of the request, if the file asks for it.
    pub(super) detailed: Option<String>,
}

/// The decision on one descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Within,
    Over,
    /// Over a limit in shadow mode.
    Shadowed,
    Unlimited,
    NoLimit,
}

/// The counters.
#[derive(Default)]
pub(super) struct Decisions {
    series: Family<Labels, Counter>,
    /// The number of series, without those for [`OTHERS`].
    series_count: Mutex<usize>,
    failures: Counter,
}

impl Decisions {
    pub(super) fn of(node: &Node) -> Self {
        Self {
            series: node.metric("envoy_decisions", "Decisions on descriptors, by domain, limit and result"),
            series_count: Mutex::default(),
            failures: node.metric("envoy_failures", "Requests of Envoy that got an error and no decision"),
        }
    }

    pub(super) fn count_failure(&self) {
        self.failures.inc();
    }

    pub(super) fn count(&self, names: &Names, outcome: Outcome) {
        let result = match outcome {
            Outcome::Within => "within",
            Outcome::Over => "over",
            Outcome::Shadowed => "shadowed",
            Outcome::Unlimited => "unlimited",
            Outcome::NoLimit => "no_limit",
        };
        let labels = |domain: &str, limit: &str| {
            [("domain", label(domain)), ("limit", label(limit)), ("result", result.to_owned())]
        };
        let is_counted = |limit: &str, most| self.count_within(&labels(&names.domain, limit), most);
        let is_detailed = names.detailed.as_ref().is_some_and(|limit| is_counted(limit, DETAILED_SERIES_MAX));
        if !is_detailed && !is_counted(&names.limit, SERIES_MAX) {
            self.series.get_or_create(&labels(OTHERS, OTHERS)).inc();
        }
    }

    /// Counts in a series, unless it is new and there are `most` series.
    fn count_within(&self, labels: &Labels, most: usize) -> bool {
        let count_known = || self.series.get(labels).map(|known| known.inc()).is_some();
        if count_known() {
            return true;
        }
        let mut series_count = self.series_count.lock();
        if *series_count >= most {
            return count_known();
        }
        // The counter was 0 only if no other request has just created it.
        *series_count += usize::from(self.series.get_or_create(labels).inc() == 0);
        true
    }
}

/// Text that cannot end its label: the library of the metrics escapes nothing.
fn label(text: &str) -> String {
    let is_unsafe = |letter: char| letter.is_control() || matches!(letter, '"' | '\\');
    text.chars().take(LETTERS_MAX).map(|letter| if is_unsafe(letter) { '_' } else { letter }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_are_bounded_and_no_decision_is_lost() {
        let decisions = Decisions::default();
        let count = |limit: String, detailed| {
            decisions.count(&Names { domain: "web".to_owned(), limit, detailed }, Outcome::Over);
        };
        let counted = |domain: &str, limit: &str| {
            let labels = [("domain", domain), ("limit", limit), ("result", "over")];
            decisions.series.get(&labels.map(|(name, text)| (name, text.to_owned()))).map(|one| one.get())
        };
        (0..DETAILED_SERIES_MAX + 7)
            .for_each(|number| count("user".into(), Some(format!("user_\"{number}"))));
        assert_eq!((counted("web", "user__0"), counted("web", "user")), (Some(1), Some(7)));
        (0..SERIES_MAX).for_each(|number| count(number.to_string(), None));
        assert_eq!(*decisions.series_count.lock(), SERIES_MAX);
        assert_eq!(counted(OTHERS, OTHERS), Some(DETAILED_SERIES_MAX as u64 + 1));
    }
}
