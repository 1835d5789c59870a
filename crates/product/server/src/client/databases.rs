//! The figures of each database in `status`.

use std::time::Duration;

use indicatif::BinaryBytes;
use slipring_client::output::{explain, say};
use slipring_node::{BucketFigures, BucketStatus, Status};

use super::table;

/// Prints a table of the buckets, unless a node of an earlier release keeps the figures from being complete.
pub(super) fn tell(status: &Status) -> anyhow::Result<()> {
    let mut rows: Vec<_> =
        status.buckets.iter().filter_map(|bucket| Some((bucket, bucket.figures.as_ref()?))).collect();
    if rows.is_empty() {
        return Ok(());
    }
    rows.sort_by_key(|(bucket, _)| bucket.number);
    let head =
        ["database", "bucket", "keys", "size", "limit", "commands", "p99", "errors", "evicted", "restorable"];
    let mut table = table(&head).optional(&["p99", "evicted", "commands", "restorable", "size"]);
    for (bucket, figures) in rows {
        table.add_row(row(bucket, figures));
    }
    say!("{table}");
    explain!("commands, their durations, errors and evictions count since the starts of the nodes");
    Ok(())
}

fn row(bucket: &BucketStatus, figures: &BucketFigures) -> [String; 10] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let limit = bucket.policy.max_bytes.map(|max_bytes| {
        let percent = figures.limit_used_bytes.unwrap_or(0).saturating_mul(100) / max_bytes;
        format!("{percent} % of {}", BinaryBytes(max_bytes.get()))
    });
    let errors: Vec<String> = figures.errors.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    let age = figures.restorable_age_ms.map(|ms| humantime::format_duration(Duration::from_secs(ms / 1_000)));
    [
        bucket.number.to_string(),
        bucket.name.clone(),
        figures.keys.to_string(),
        or_dash(figures.bytes.or(figures.limit_used_bytes).map(|bytes| BinaryBytes(bytes).to_string())),
        or_dash(limit),
        figures.commands.iter().sum::<u64>().to_string(),
        or_dash(p99(&figures.commands).map(|took| format!("{took:.0?}"))),
        if errors.is_empty() { "0".to_owned() } else { errors.join(", ") },
        figures.evicted_keys.to_string(),
        age.map_or_else(|| "no backup".to_owned(), |age| format!("{age} ago")),
    ]
}

/// The duration that 99 % of the commands did not exceed. Entry `n` of `counts` has those up to 2^n microseconds.
fn p99(counts: &[u64]) -> Option<Duration> {
    let total: u64 = counts.iter().sum();
    let mut left = total - total / 100;
    for (power, count) in (0..u64::BITS).zip(counts) {
        if *count > 0 && *count >= left {
            return Some(Duration::from_micros(1 << power));
        }
        left -= count;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_ignores_one_command_in_a_hundred() {
        assert_eq!(p99(&[0, 99, 0, 1]), Some(Duration::from_micros(2)));
        assert_eq!(p99(&[0, 98, 0, 2]), Some(Duration::from_micros(8)));
        assert_eq!(p99(&[]), None);
    }
}
