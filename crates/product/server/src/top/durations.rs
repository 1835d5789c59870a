//! The durations of the requests that a node has answered, from its metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::client::Client;

const BUCKET: &str = "slipring_request_duration_seconds_bucket{";
/// Requests that concern no data, such as those of `slipring top` itself.
const OMITTED: &str = "operation=\"other\"";

/// The number of requests up to each duration, in microseconds, since the start of the node.
#[derive(Default)]
pub(super) struct Durations(BTreeMap<u64, u64>);

impl Durations {
    /// Asks an HTTP port.
    pub(super) fn ask(url: Option<&str>, timeout: Duration) -> Option<Self> {
        Client::new(url, false, timeout).metrics().ok().map(|text| Self::read(&text))
    }

    fn read(text: &str) -> Self {
        let mut durations = BTreeMap::new();
        let lines = text.lines().filter_map(|line| line.strip_prefix(BUCKET));
        for line in lines.filter(|line| !line.contains(OMITTED)) {
            let limit = line.split("le=\"").nth(1).and_then(|rest| rest.split('"').next());
            let seconds = limit.and_then(|limit| limit.parse::<f64>().ok());
            let count = line.rsplit(' ').next().and_then(|count| count.parse::<u64>().ok());
            if let Some((seconds, count)) = seconds.zip(count) {
                // The last limit is infinite.
                *durations.entry((seconds * 1e6).round() as u64).or_default() += count;
            }
        }
        Self(durations)
    }

    /// The microseconds that this share of the requests after an earlier time did not exceed. `None` without requests.
    pub(super) fn percentile_since(&self, earlier: &Self, share: f64) -> Option<u64> {
        let since = |(micros, count): (&u64, &u64)| {
            (*micros, count.saturating_sub(earlier.0.get(micros).copied().unwrap_or_default()))
        };
        let counts: Vec<(u64, u64)> = self.0.iter().map(since).collect();
        let total = counts.last().map(|(_, count)| *count).filter(|count| *count > 0)?;
        let wanted = (total as f64 * share).ceil() as u64;
        counts.iter().find(|(_, count)| *count >= wanted).map(|(micros, _)| *micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_counts_only_new_requests() {
        let line = |limit: &str, operation: &str, count: u64| {
            format!("{BUCKET}le=\"{limit}\",gateway=\"redis\",operation=\"{operation}\"}} {count}\n")
        };
        let text = |counts: [u64; 3]| {
            let limits = ["0.000002", "0.001024", "+Inf"];
            let lines = limits.iter().zip(counts).map(|(limit, count)| {
                line(limit, "read", count) + &line(limit, "write", count) + &line(limit, "other", 9_999)
            });
            Durations::read(&lines.collect::<String>())
        };
        let (before, now) = (text([50, 50, 50]), text([140, 149, 149]));
        assert_eq!(now.percentile_since(&before, 0.5), Some(2));
        assert_eq!(now.percentile_since(&before, 0.99), Some(1024));
        assert_eq!(now.percentile_since(&now, 0.5), None);
    }
}
