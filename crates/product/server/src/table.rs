//! A table for people. The text of a cell cannot control the terminal, and its lines stay in its column.
//!
//! In a narrow terminal, a table leaves out its least important columns, and then wraps its cells. A pipe gets all of it.

use std::fmt;

use comfy_table::{ColumnConstraint, ContentArrangement};
use slipring_client::output::{self, visible};

/// A table with a head.
pub(crate) struct Table {
    cells: comfy_table::Table,
    head: Vec<String>,
    /// The columns that may be left out, in this order.
    optional: &'static [&'static str],
}

/// An empty table with this head.
pub(crate) fn table(head: &[&str]) -> Table {
    let mut cells = comfy_table::Table::new();
    cells.load_style(comfy_table::presets::UTF8_BORDERS_ONLY).set_header(head.to_vec());
    Table { cells, head: head.iter().map(|title| (*title).to_owned()).collect(), optional: &[] }
}

impl Table {
    /// Names the columns that a narrow terminal may lack, the least important first.
    pub(crate) fn optional(self, optional: &'static [&'static str]) -> Self {
        Self { optional, ..self }
    }

    /// Leaves columns out, in any terminal. The rows still have their cells.
    pub(crate) fn omit(&mut self, titles: &[&str]) {
        for (column, title) in self.cells.column_iter_mut().zip(&self.head) {
            if titles.contains(&title.as_str()) {
                column.set_constraint(ColumnConstraint::Hidden);
            }
        }
    }

    pub(crate) fn add_row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        let shown = |cell: &str| cell.split('\n').map(visible).collect::<Vec<_>>().join("\n");
        self.cells.add_row(cells.into_iter().map(|cell| shown(cell.as_ref())));
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(width) = output::width() else { return self.cells.fmt(f) };
        let (mut cells, mut omitted) = (self.cells.clone(), Vec::new());
        // The first line is a border, in which each character has the width 1.
        let fits = |cells: &comfy_table::Table| {
            cells.lines().next().is_none_or(|top| top.chars().count() <= width.into())
        };
        for title in self.optional {
            if fits(&cells) {
                break;
            }
            if let Some(column) =
                self.head.iter().position(|own| own == title).and_then(|at| cells.column_mut(at))
                && !column.is_hidden()
            {
                column.set_constraint(ColumnConstraint::Hidden);
                omitted.push(*title);
            }
        }
        cells.set_content_arrangement(ContentArrangement::Dynamic).set_width(width).fmt(f)?;
        if omitted.is_empty() {
            return Ok(());
        }
        write!(f, "\n{}", output::wrapped(&format!("a wider terminal also shows: {}", omitted.join(", "))))
    }
}
