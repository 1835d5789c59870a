//! The results as text: one table for each part, and the generated sections of the manual.

use anyhow::Result;

use crate::comparison::{Results, Round};
use crate::document::Section;
use crate::plot;
use crate::sample::Spread;
use xtask::shell::root;

/// The places of the summary and of the parts, and the folder of the plots.
const SUMMARY: Section = Section { document: "docs/reference/benchmarks.md", begin: BEGIN };
const PARTS: Section = Section { document: "docs/reference/comparison.md", begin: BEGIN };
const PLOTS: &str = "docs/reference/benchmarks";
const BEGIN: &str = "<!-- written by cargo xtask bench --write -->\n";

const HEAD: &str = "\
| | | op/s | us/op | ratio | p50 us | p99 us | p99.9 us |
|---|---|--:|--:|--:|--:|--:|--:|
";

/// One load on all systems.
pub(crate) struct Row<'r> {
    pub(crate) load: &'r str,
    pub(crate) cells: Vec<Cell<'r>>,
}

/// One load on one system.
pub(crate) struct Cell<'r> {
    pub(crate) system: &'r str,
    pub(crate) per_second: Spread,
    pub(crate) cpu_us: Spread,
    /// The processor time against that of the first system in the same round.
    pub(crate) ratio: Spread,
    pub(crate) latencies_us: Vec<Option<Spread>>,
}

impl Results {
    /// All loads. Those in which Slipring needs the most processor time, compared with the first system, come first.
    pub(crate) fn rows(&self) -> Vec<Row<'_>> {
        let mut rows: Vec<Row<'_>> = self
            .loads
            .iter()
            .enumerate()
            .map(|(index, load)| Row { load, cells: self.cells(index) })
            .collect();
        rows.sort_by(|a, b| b.ratio().total_cmp(&a.ratio()));
        rows
    }

    fn cells(&self, load: usize) -> Vec<Cell<'_>> {
        let mut cells: Vec<Cell<'_>> = Vec::new();
        for (system, rounds) in &self.systems {
            let samples = || rounds.iter().filter_map(|round| round.samples.get(load));
            let Some(cpu_us) = Spread::of(samples().map(|sample| sample.cpu_us)) else { continue };
            let Some(per_second) = Spread::of(samples().map(|sample| sample.per_second)) else { continue };
            let latency = |index: usize| {
                Spread::of(samples().filter_map(|sample| sample.latencies_us?.get(index).copied()))
            };
            let firsts = self.systems.iter().take(1).flat_map(|(_, rounds)| rounds);
            let pairs = samples().zip(firsts.filter_map(|round| round.samples.get(load)));
            let Some(ratio) = Spread::of(pairs.map(|(own, first)| own.cpu_us / first.cpu_us)) else {
                continue;
            };
            let latencies_us = (0..3).map(latency).collect();
            cells.push(Cell { system, per_second, cpu_us, ratio, latencies_us });
        }
        cells
    }

    /// The table of this part with its title, other figures and notes, in Markdown.
    pub(crate) fn markdown(&self) -> String {
        let mut text = format!("\n{}:\n\n", self.title);
        if !self.loads.is_empty() {
            text += HEAD;
        }
        for Row { load, cells } in self.rows() {
            for (index, cell) in cells.iter().enumerate() {
                let load = if index == 0 { load } else { "" };
                text += &format!(
                    "| {load} | {} | {} | {} | {} |",
                    cell.system, cell.per_second, cell.cpu_us, cell.ratio
                );
                for latency in &cell.latencies_us {
                    text += &latency.map_or(" |".to_owned(), |latency| format!(" {latency} |"));
                }
                text.push('\n');
            }
        }
        let lines: Vec<String> = self.figures().into_iter().chain(self.notes.iter().cloned()).collect();
        if !self.loads.is_empty() && !lines.is_empty() {
            text.push('\n');
        }
        text + &lines.iter().map(|line| format!("- {line}\n")).collect::<String>()
    }

    /// A line for each other figure, with the values of all systems.
    fn figures(&self) -> Vec<String> {
        let first = self.systems.first().and_then(|(_, rounds)| rounds.first());
        let names = first.into_iter().flat_map(|round| &round.figures).map(|(name, _)| name);
        let line = |name: &String| {
            let value =
                |round: &Round| round.figures.iter().find(|(one, _)| one == name).map(|(_, value)| *value);
            let values = self.systems.iter().filter_map(|(system, rounds)| {
                Some(format!("{system} {}", Spread::of(rounds.iter().filter_map(value))?))
            });
            format!("{name}: {}", values.collect::<Vec<_>>().join(", "))
        };
        names.map(line).collect()
    }
}

impl Row<'_> {
    /// The highest processor time of Slipring against the first system.
    fn ratio(&self) -> f64 {
        let ours = self.cells.iter().filter(|cell| cell.system.starts_with("Slipring"));
        ours.map(|cell| cell.ratio.median).fold(0.0, f64::max)
    }
}

/// Replaces the generated sections of the manual, and the plots.
pub(crate) fn write(head: &str, results: &[Results]) -> Result<()> {
    let mut section = String::new();
    std::fs::create_dir_all(root().join(PLOTS))?;
    for part in results {
        section += &format!("\n## {}\n{}", part.name, part.markdown());
        let rows = part.rows();
        if !rows.is_empty() {
            let file = format!("{}.svg", part.name);
            std::fs::write(root().join(PLOTS).join(&file), plot::svg(&rows))?;
            section += &format!("\n![Processor time per operation: {}](benchmarks/{file})\n", part.name);
        }
    }
    SUMMARY.write(&format!("{head}\n"))?;
    PARTS.write(&section)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sample;

    fn round(cpu: [f64; 2]) -> Round {
        let sample = |cpu_us| Sample { per_second: 10.0, cpu_us, latencies_us: None };
        Round { samples: cpu.map(sample).to_vec(), figures: vec![("bytes".to_owned(), cpu[0])] }
    }

    #[test]
    fn the_worst_load_comes_first() {
        let results = Results {
            name: "a",
            title: "A",
            loads: vec!["GET".to_owned(), "SET".to_owned()],
            systems: vec![
                ("Redis 7".to_owned(), vec![round([2.0, 2.0]), round([2.0, 2.0]), round([2.0, 4.0])]),
                ("Slipring 1".to_owned(), vec![round([1.0, 4.0]), round([1.0, 6.0]), round([1.0, 5.0])]),
            ],
            notes: vec!["x was not measured: it is broken".to_owned()],
        };
        let text = results.markdown();
        let lines: Vec<&str> = text.lines().skip(5).collect();
        assert_eq!(
            lines,
            [
                "| SET | Redis 7 | 10.0 | 2.00 (2.00–4.00) | 1.00 | | | |",
                "|  | Slipring 1 | 10.0 | 5.00 (4.00–6.00) | 2.00 (1.25–3.00) | | | |",
                "| GET | Redis 7 | 10.0 | 2.00 | 1.00 | | | |",
                "|  | Slipring 1 | 10.0 | 1.00 | 0.50 | | | |",
                "",
                "- bytes: Redis 7 2.00, Slipring 1 1.00",
                "- x was not measured: it is broken",
            ]
        );
    }
}
