//! The results in Markdown, with the worst rows first. The title of a comparison is its kind of bucket.

use super::waits::FIGURES;
use crate::comparison::Results;
use crate::sample::Spread;
use crate::table::{cells, figures, table};

/// The processor time and the rate of each load on two systems.
pub(super) fn loads(results: &[Results]) -> String {
    let (mut head, mut lines) = (String::new(), Vec::new());
    for part in results {
        for row in part.rows() {
            let [first, second] = row.cells.as_slice() else { continue };
            let (one, other) = (first.system, second.system);
            head = format!(
                "| load | bucket | ratio | us/op, {other} | us/op, {one} | op/s, {other} | op/s, {one} |\n|---|---|--:|--:|--:|--:|--:|"
            );
            let figures = [second.ratio, second.cpu_us, first.cpu_us, second.per_second, first.per_second];
            lines.push((second.ratio.median, format!("| {} | {} |{}", row.load, part.title, cells(figures))));
        }
    }
    table(&head, lines)
}

/// The memory and the disk space of each system. The ratio compares the memory with that of the first system.
pub(super) fn memory(results: &[Results]) -> String {
    let mut lines = Vec::new();
    for Results { systems, .. } in results {
        let Some((_, firsts)) = systems.first() else { continue };
        for (system, rounds) in systems {
            let ratios = figures(rounds, 0).zip(figures(firsts, 0)).map(|(own, first)| own / first);
            let Some(ratio) = Spread::of(ratios) else { continue };
            let bytes = (0..2).filter_map(|index| Spread::of(figures(rounds, index)));
            lines.push((ratio.median, format!("| {system} | {ratio} |{}", cells(bytes))));
        }
    }
    table("| system | ratio | bytes of memory per hash | bytes on disk per hash |\n|---|--:|--:|--:|", lines)
}

/// The waits of the second client during each event.
pub(super) fn waits(results: &[Results]) -> String {
    let mut lines = Vec::new();
    for Results { title, systems, .. } in results {
        let Some((_, rounds)) = systems.last() else { continue };
        let names = rounds.iter().take(1).flat_map(|round| &round.figures);
        for (first, (event, _)) in names.enumerate().step_by(FIGURES) {
            let spreads = || (first..first + FIGURES).filter_map(|index| Spread::of(figures(rounds, index)));
            let Some(longest) = spreads().next() else { continue };
            lines.push((longest.median, format!("| {event} | {title} |{}", cells(spreads()))));
        }
    }
    table(
        "| event | bucket | longest wait, ms | p99.9, ms | the event itself, ms |\n|---|---|--:|--:|--:|",
        lines,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::comparison::Round;
    use crate::sample::Sample;

    /// One round on two systems. The second one has `ours` in all figures.
    fn part(title: &'static str, ours: f64) -> Results {
        let round = |value| Round {
            samples: vec![Sample { per_second: 100.0, cpu_us: value, latencies_us: None }],
            figures: vec![("DEL".to_owned(), value); FIGURES],
        };
        let systems = vec![("A".to_owned(), vec![round(2.0)]), ("B".to_owned(), vec![round(ours)])];
        Results { name: "", title, loads: vec!["HSET".to_owned()], systems, notes: Vec::new() }
    }

    #[test]
    fn the_worst_row_of_all_buckets_comes_first() {
        let results = [part("strong", 3.0), part("quorum", 8.0)];
        let first_row = |text: String| text.lines().nth(3).expect("a row").to_owned();
        assert_eq!(first_row(loads(&results)), "| HSET | quorum | 4.00 | 8.00 | 2.00 | 100 | 100 |");
        assert_eq!(first_row(memory(&results)), "| B | 4.00 | 8.00 | 8.00 |");
        assert_eq!(first_row(waits(&results)), "| DEL | quorum | 8.00 | 8.00 | 8.00 |");
    }
}
