//! Tables in Markdown, with the worst rows first.

use crate::comparison::Round;
use crate::sample::Spread;

/// One figure of each round.
pub(crate) fn figures(rounds: &[Round], index: usize) -> impl Iterator<Item = f64> {
    rounds.iter().filter_map(move |round| Some(round.figures.get(index)?.1))
}

pub(crate) fn cells(spreads: impl IntoIterator<Item = Spread>) -> String {
    spreads.into_iter().map(|spread| format!(" {spread} |")).collect()
}

/// The lines with the highest numbers come first.
pub(crate) fn table(head: &str, mut lines: Vec<(f64, String)>) -> String {
    lines.sort_by(|a, b| b.0.total_cmp(&a.0));
    lines.iter().fold(format!("\n{head}\n"), |text, (_, line)| text + line + "\n")
}
