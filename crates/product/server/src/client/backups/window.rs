//! Draws the moments that can be restored, as one bar for the backups and one for each strong bucket.

use slipring_client::output::width;
use slipring_node::backup_schedule::{BucketWindow, Window};

use crate::client::time;

/// The columns of a bar, unless the terminal is narrow.
const COLUMNS_MAX: usize = 60;
const COLUMNS_MIN: usize = 10;
const BACKUPS_LABEL: &str = "(backups)";

/// The time that the bars span.
struct Axis {
    from_ms: u64,
    until_ms: u64,
    columns: usize,
}

impl Axis {
    fn column(&self, at_ms: u64) -> usize {
        let share = at_ms.saturating_sub(self.from_ms) as f64 / (self.until_ms - self.from_ms).max(1) as f64;
        ((share * self.columns as f64) as usize).min(self.columns - 1)
    }

    /// Later spans are drawn over earlier ones, and each gets at least one column.
    fn bar(&self, spans: impl Iterator<Item = (char, u64, u64)>) -> String {
        let mut bar = vec!['.'; self.columns];
        for (sign, from_ms, until_ms) in spans {
            if let Some(columns) = bar.get_mut(self.column(from_ms)..=self.column(until_ms)) {
                columns.fill(sign);
            }
        }
        bar.into_iter().collect()
    }
}

/// The lines for the terminal. There are none if nothing can be restored.
pub(super) fn draw(window: &Window) -> Vec<String> {
    draw_within(window, width().map_or(usize::MAX, usize::from))
}

fn draw_within(Window { read_ms, backups_ms, buckets, .. }: &Window, width: usize) -> Vec<String> {
    let moments =
        || backups_ms.iter().copied().chain(buckets.iter().flat_map(|one| [one.from_ms, one.until_ms]));
    let (Some(from_ms), Some(until_ms)) = (moments().min(), moments().chain(*read_ms).max()) else {
        return Vec::new();
    };
    let label_width = buckets.iter().map(|one| one.bucket.len()).fold(BACKUPS_LABEL.len(), usize::max);
    let columns = width.saturating_sub(label_width + "   []".len()).clamp(COLUMNS_MIN, COLUMNS_MAX);
    let axis = Axis { from_ms, until_ms, columns };
    let row = |label: &str, bar: String| format!("  {label:label_width$} [{bar}]");

    let mut lines = vec![format!("restorable window: {} to {}", time(from_ms), time(until_ms))];
    lines.push(row(BACKUPS_LABEL, axis.bar(backups_ms.iter().map(|at_ms| ('|', *at_ms, *at_ms)))));
    for BucketWindow { bucket, from_ms, until_ms, gaps } in buckets {
        let gaps = gaps.iter().map(|gap| ('x', gap.from_ms, gap.until_ms));
        lines.push(row(bucket, axis.bar(std::iter::once(('#', *from_ms, *until_ms)).chain(gaps))));
    }
    lines.push("  | a complete backup   # any moment   x a gap   . nothing".to_owned());
    lines.extend(shared_span(buckets));
    for BucketWindow { bucket, gaps, .. } in buckets {
        for gap in gaps {
            lines.push(format!(
                "the bucket {bucket} has a GAP from {} to {}",
                time(gap.from_ms),
                time(gap.until_ms)
            ));
        }
    }
    lines
}

/// The exact times that `--at` accepts, which the bars are too coarse for.
fn shared_span(buckets: &[BucketWindow]) -> Option<String> {
    let from_ms = buckets.iter().map(|one| one.from_ms).max()?;
    let until_ms = buckets.iter().map(|one| one.until_ms).min().filter(|until_ms| from_ms <= *until_ms);
    Some(match until_ms {
        Some(until_ms) => format!("all these buckets span {} to {}", time(from_ms), time(until_ms)),
        None => "`slipring backup list` has the exact times of each bucket".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use slipring_node::backup_schedule::WindowGap;

    use super::*;

    #[test]
    fn shortest_gap_and_a_stale_end_show() {
        let gaps = vec![WindowGap { from_ms: 4_500, until_ms: 4_502 }];
        let window = Window {
            read_ms: Some(10_000),
            backups_ms: vec![0, 4_502, 9_999],
            buckets: vec![
                BucketWindow { bucket: "orders".to_owned(), from_ms: 0, until_ms: 10_000, gaps },
                BucketWindow { bucket: "old".to_owned(), from_ms: 2_000, until_ms: 6_999, gaps: Vec::new() },
            ],
            problems: Vec::new(),
        };
        let lines = draw_within(&window, 24);
        assert_eq!(
            lines[1..4],
            ["  (backups) [|...|....|]", "  orders    [####x#####]", "  old       [..#####...]"]
        );
        assert!(lines[5].ends_with("00:00:02.000Z to 1970-01-01T00:00:06.999Z"), "{lines:?}");
        assert!(
            lines[6].starts_with("the bucket orders has a GAP from 1970-01-01T00:00:04.500Z"),
            "{lines:?}"
        );
        assert!(draw_within(&Window { read_ms: Some(1), ..Window::default() }, 80).is_empty());
    }
}
