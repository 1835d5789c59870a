//! The page of metrics, from the response of a node to `/metrics`. It contains no value of a sample.

use std::collections::{BTreeMap, BTreeSet};

use crate::markdown::{prose, table};
use crate::node::labels_of;

const HEAD: &str = "# Metrics

Each node reports its own metrics at `/metrics` on its HTTP port, in the text format of Prometheus. A metric with labels
may be absent until its first event. A histogram has the series `_bucket`, `_sum` and `_count`.
[Monitoring](../operate/monitoring.md) explains which metrics to watch.

The table has the metrics of a node that has just started. The [limiter](../use/limiter.md) adds two counters with its first
decisions: `slipring_limit_decisions_total`, by `result`, and `slipring_envoy_decisions_total`, by `domain`, `limit` and `result`.
";

#[derive(Default)]
struct Metric<'t> {
    kind: &'t str,
    help: &'t str,
    labels: BTreeSet<&'t str>,
}

/// The page for a response, sorted by name.
pub(super) fn page(response: &str) -> String {
    let (mut metrics, mut current) = (BTreeMap::<&str, Metric>::new(), "");
    for line in response.lines() {
        let comment = |prefix: &str| line.strip_prefix(prefix)?.split_once(' ');
        if let Some((name, help)) = comment("# HELP ") {
            metrics.entry(name).or_default().help = help;
        } else if let Some((name, kind)) = comment("# TYPE ") {
            metrics.entry(name).or_default().kind = kind;
            current = name;
        } else if let Some(metric) = metrics.get_mut(current) {
            // `le` belongs to the buckets of each histogram.
            metric.labels.extend(labels_of(line).map(|(_, label)| label).filter(|label| *label != "le"));
        }
    }
    let row = |(name, Metric { kind, help, labels }): (&str, Metric)| {
        let suffix = if kind == "counter" { "_total" } else { "" };
        let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
        [format!("`{name}{suffix}`"), kind.to_owned(), labels.join(", "), prose(help)]
    };
    format!("{HEAD}\n{}", table(["metric", "type", "labels", "meaning"], metrics.into_iter().map(row)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_have_the_names_of_their_series_and_no_values() {
        let response = "# HELP z Errors.\n# TYPE z counter\nz_total{why=\"a\",at=\"b\"} 7\n\
                        # HELP a Times.\n# TYPE a histogram\na_bucket{le=\"1\",op=\"get\"} 7\n# EOF\n";
        let rows = "| `a` | histogram | `op` | Times. |\n| `z_total` | counter | `at`, `why` | Errors. |\n";
        assert!(page(response).ends_with(rows), "{}", page(response));
    }
}
