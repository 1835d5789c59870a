//! The results as Markdown tables that are also aligned for a terminal.
//!
//! A ratio divides two figures of the same round, so the drift between rounds cancels out.

use crate::figures::{CPU, Figures, Spread};
use crate::system::System;
use crate::table::Row;

/// The results of one row. Peers come before the binaries of Slipring.
pub(crate) struct Results {
    pub(crate) row: String,
    pub(crate) columns: Vec<Column>,
}

/// The results of one system.
pub(crate) struct Column {
    pub(crate) system: String,
    is_peer: bool,
    pub(crate) rounds: Vec<Figures>,
    /// Why the later rounds are missing.
    pub(crate) failure: Option<String>,
}

struct Ratio<'r> {
    own: &'r Column,
    baseline: &'r Column,
}

impl Column {
    pub(crate) fn new(system: &System) -> Self {
        Self {
            system: system.name.clone(),
            is_peer: system.peer.is_some(),
            rounds: Vec::new(),
            failure: None,
        }
    }

    fn spread(&self, figure: &str) -> Option<Spread> {
        Spread::of(self.rounds.iter().filter_map(|round| round.get(figure)))
    }
}

impl Ratio<'_> {
    fn title(&self) -> String {
        format!("{} / {}", self.own.system, self.baseline.system)
    }

    fn spread(&self, figure: &str) -> Option<Spread> {
        let pairs = self.own.rounds.iter().zip(&self.baseline.rounds);
        let ratios = pairs.filter_map(|(own, baseline)| Some(own.get(figure)? / baseline.get(figure)?));
        Spread::of(ratios.filter(|ratio| ratio.is_finite()))
    }
}

impl Results {
    /// Each binary of Slipring against each system before it.
    fn ratios(&self) -> Vec<Ratio<'_>> {
        let mut ratios = Vec::new();
        for (index, own) in self.columns.iter().enumerate().filter(|(_, column)| !column.is_peer) {
            ratios.extend(self.columns.iter().take(index).map(|baseline| Ratio { own, baseline }));
        }
        ratios
    }

    fn turns(&self) -> impl Iterator<Item = &Figures> {
        self.columns.iter().flat_map(|column| &column.rounds)
    }

    /// The CPU ratio of the row, or of each of its steps. The name of a step comes with its ratio.
    fn cpu_ratios(&self, title: &str) -> Vec<(&str, Spread)> {
        let Some(ratio) = self.ratios().into_iter().find(|ratio| ratio.title() == title) else {
            return Vec::new();
        };
        let figures = distinct(self.turns().flat_map(Figures::names)).into_iter();
        let of_server = figures.filter_map(|figure| {
            let (step, name) = figure.rsplit_once(": ").unwrap_or(("", figure));
            (name == CPU).then_some((step, ratio.spread(figure)?))
        });
        of_server.collect()
    }

    /// The spread of the CPU ratio over the rounds, or over the steps if the row has several.
    fn cpu_spread(&self, title: &str) -> Option<Spread> {
        match self.cpu_ratios(title).as_slice() {
            [(_, only)] => Some(*only),
            steps => Spread::of(steps.iter().map(|(_, ratio)| ratio.median)),
        }
    }

    pub(crate) fn markdown(&self) -> String {
        let ratios = self.ratios();
        let systems = self.columns.iter().map(|column| column.system.clone());
        let mut lines = vec![line("", systems.chain(ratios.iter().map(Ratio::title)))];
        for figure in distinct(self.turns().flat_map(Figures::names)) {
            let values = self.columns.iter().map(|column| column.spread(figure));
            let quotients = ratios.iter().map(|ratio| ratio.spread(figure));
            lines.push(line(figure, values.chain(quotients).map(cell)));
        }
        let mut text = aligned(&lines);
        for Column { system, rounds, failure, .. } in &self.columns {
            for note in distinct(rounds.iter().flat_map(|round| &round.notes)) {
                text += &format!("\n- {system}: {note}\n");
            }
            if let Some(failure) = failure {
                text += &format!("\n- {system} FAILED: {failure}\n");
            }
        }
        text
    }
}

/// The CPU ratios of all rows with their distribution, and the errors of all turns.
pub(crate) fn summary(all: &[Results]) -> String {
    let mut titles = distinct(all.iter().flat_map(Results::ratios).map(|ratio| ratio.title()));
    titles.retain(|title| all.iter().any(|results| results.cpu_spread(title).is_some()));
    let headings = titles.iter().map(|title| format!("CPU, {title}"));
    let mut lines = vec![line("row", headings.chain(["errors".to_owned()]))];
    for results in all {
        let errors = if results.columns.iter().any(|column| column.failure.is_some()) {
            "FAILED".to_owned()
        } else {
            results.turns().map(Figures::errors).sum::<usize>().to_string()
        };
        let cells = titles.iter().map(|title| cell(results.cpu_spread(title)));
        lines.push(line(&results.row, cells.chain([errors])));
    }
    let mut text = format!("\n## Summary\n\n{}\n", aligned(&lines));
    for title in titles {
        if let Some(distribution) = distribution(all, &title) {
            text += &format!("- CPU, {title}: {distribution}\n");
        }
    }
    text
}

/// Describes the CPU ratios of all loads. Each step of a row counts as a load.
fn distribution(all: &[Results], title: &str) -> Option<String> {
    let mut loads = Vec::new();
    for results in all {
        for (step, ratio) in results.cpu_ratios(title) {
            loads.push((ratio.median, format!("{} {step}", results.row)));
        }
    }
    loads.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    let count = loads.len();
    let median = Spread::of(loads.iter().map(|(ratio, _)| *ratio))?.median;
    let (p90, _) = loads.get(count * 9 / 10)?;
    let (worst, name) = loads.last()?;
    let name = name.trim_end();
    Some(format!("median {median:.2}, 90th percentile {p90:.2}, worst {worst:.2} of {count} loads ({name})"))
}

/// The text of `--list`.
pub(crate) fn list(rows: &[Row]) -> String {
    let mut text =
        format!("{:37} {:>8} {:>7} {:>6}  {:22}  load\n", "row", "keys", "seconds", "rounds", "peers");
    for Row { name, about, size, rounds, peers, is_long, .. } in rows {
        let mark = if *is_long { "long" } else { "" };
        let peers = Vec::from_iter(peers.iter().map(|peer| peer.name())).join(",");
        let seconds = size.time.as_secs_f64();
        text += &format!("{name:32} {mark:4} {:8} {seconds:7} {rounds:6}  {peers:22}  {about}\n", size.keys);
    }
    text + "\n50x16 means 50 connections with pipelines of 16. A long row takes more than a minute.\n"
}

fn cell(spread: Option<Spread>) -> String {
    spread.map(|spread| spread.to_string()).unwrap_or_default()
}

fn line(name: &str, cells: impl Iterator<Item = String>) -> Vec<String> {
    std::iter::once(name.to_owned()).chain(cells).collect()
}

/// Removes repetitions, and keeps the order.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = Vec::new();
    for item in items {
        if !seen.contains(&item) {
            seen.push(item);
        }
    }
    seen
}

/// A table whose first line is the heading.
fn aligned(lines: &[Vec<String>]) -> String {
    let width_of = |column| {
        let cells = lines.iter().filter_map(|line| line.get(column));
        cells.map(|cell: &String| cell.chars().count()).max().unwrap_or_default()
    };
    let mut text = String::new();
    for (number, line) in lines.iter().enumerate() {
        for (column, cell) in line.iter().enumerate() {
            let width = width_of(column);
            text += &format!("| {cell:width$} ");
        }
        text += "|\n";
        if number == 0 {
            text.extend((0..line.len()).map(|column| format!("|{}", "-".repeat(width_of(column) + 2))));
            text += "|\n";
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::ERRORS;

    fn column(system: &str, cpu: [f64; 3]) -> Column {
        let round = |value| {
            let mut figures = Figures::default();
            figures.add(CPU, value);
            figures
        };
        Column {
            system: system.to_owned(),
            is_peer: system == "peer",
            rounds: cpu.map(round).into(),
            failure: None,
        }
    }

    #[test]
    fn ratios_pair_the_turns_of_one_round() {
        let columns =
            vec![column("peer", [2.0, 2.0, 4.0]), column("A", [4.0, 6.0, 5.0]), column("B", [2.0, 3.0, 2.5])];
        let text = Results { row: String::new(), columns }.markdown();
        let lines: Vec<Vec<&str>> =
            text.lines().map(|line| line.split('|').map(str::trim).collect()).collect();
        assert_eq!(lines[0][5..8], ["A / peer", "B / peer", "B / A"]);
        assert_eq!(lines[2][5], "2.00 (1.25–3.00)");
        assert_eq!(lines[2][7], "0.50");
    }

    #[test]
    fn the_summary_shows_the_errors_of_a_single_turn_and_the_worst_row() {
        let results = |cpu| Results {
            row: String::new(),
            columns: vec![column("peer", [1.0; 3]), column("A", [cpu; 3])],
        };
        let mut all = [2.0, 9.0, 3.0].map(results);
        all[0].columns[1].rounds[2].add(ERRORS, 17.0);
        all[1].columns[0].failure = Some("it has crashed".to_owned());
        let text = summary(&all);
        for expected in ["| 17 ", "| FAILED ", "median 3.00, 90th percentile 9.00, worst 9.00 of 3 loads"] {
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn each_step_of_a_row_counts_as_a_load() {
        let mut columns = vec![column("peer", [1.0; 3]), column("A", [30.0; 3])];
        let single = Results { row: "single".to_owned(), columns };
        columns = vec![column("peer", [0.0; 3]), column("A", [0.0; 3])];
        for (column, slope) in columns.iter_mut().zip([0.0, 2.0]) {
            let mut round = Figures::default();
            for step in 0..20 {
                round.add(format!("step {step}: {CPU}"), 1.0 + slope * f64::from(step));
            }
            round.add(format!("step 0: client {CPU}"), 5.0);
            column.rounds = vec![round];
        }
        let text = summary(&[single, Results { row: "steps".to_owned(), columns }]);
        let distribution = "median 21.00, 90th percentile 35.00, worst 39.00 of 21 loads (steps step 19)";
        for expected in ["| 20.0 (1.0–39.0) ", distribution] {
            assert!(text.contains(expected), "{text}");
        }
    }
}
