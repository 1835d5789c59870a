//! The goals for the processor time, as ratios to Redis, beside the measured ratios.

use crate::comparison::Results;

/// A part, an operation, and the goals for pipelines of 1, 16 and 100.
const GOALS: [(&str, &str, &[f64]); 8] = [
    ("copies-on-disk", "GET", &[2.5, 2.0]),
    ("copies-on-disk", "SET", &[1.2, 0.8]),
    ("copies-in-memory", "GET", &[2.5, 2.0]),
    ("copies-in-memory", "SET", &[1.0, 0.6]),
    ("disk", "GET", &[1.1, 1.0]),
    ("disk", "SET", &[1.0, 1.0]),
    ("memory", "GET", &[1.0, 0.6, 0.5]),
    ("memory", "SET", &[1.0, 0.6, 0.5]),
];

const HEAD: &str = "
The ratios to Redis that have a goal. Those furthest from it come first:

";
const COLUMNS: &str = "| part | load | goal | own build |\n|---|---|--:|--:|\n";
const COLUMNS_WITH_PACKAGE: &str = "| part | load | goal | own build | package |\n|---|---|--:|--:|--:|\n";

/// The table of all goals that were measured, in Markdown.
pub(crate) fn markdown(results: &[Results]) -> String {
    let (mut lines, mut columns) = (Vec::new(), COLUMNS);
    for (part, operation, goals) in GOALS {
        for (goal, pipeline) in goals.iter().zip([1, 16, 100]) {
            let load = format!("{operation}, pipelines of {pipeline}");
            let ratios = ratios(results, part, &load);
            let Some(own) = ratios.first() else { continue };
            let cell = |ratio: &f64| format!("{}{ratio:.2}", if ratio <= goal { "met: " } else { "" });
            if ratios.len() > 1 {
                columns = COLUMNS_WITH_PACKAGE;
            }
            let cells: Vec<String> = ratios.iter().map(cell).collect();
            lines.push((own / goal, format!("| {part} | {load} | {goal:.1} | {} |\n", cells.join(" | "))));
        }
    }
    lines.sort_by(|a, b| b.0.total_cmp(&a.0));
    let head = lines.first().map(|_| [HEAD, columns]);
    head.into_iter().flatten().chain(lines.iter().map(|(_, line)| line.as_str())).collect()
}

/// The ratios of all builds of Slipring. There are none if Redis was not measured.
fn ratios(results: &[Results], part: &str, load: &str) -> Vec<f64> {
    let rows = results.iter().filter(|results| results.name == part).flat_map(Results::rows);
    rows.filter(|row| {
        row.load == load && row.cells.first().is_some_and(|cell| cell.system.starts_with("Redis"))
    })
    .flat_map(|row| row.cells)
    .filter_map(|cell| cell.system.starts_with("Slipring").then_some(cell.ratio.median))
    .collect()
}
