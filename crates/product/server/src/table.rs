//! A table for people. The text of a cell cannot control the terminal, and its lines stay in its column.

use std::fmt;

use crate::output::visible;

/// A table with a head.
pub(crate) struct Table(comfy_table::Table);

/// An empty table with this head.
pub(crate) fn table(head: &[&str]) -> Table {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::UTF8_BORDERS_ONLY).set_header(head.to_vec());
    Table(table)
}

impl Table {
    pub(crate) fn add_row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        let shown = |cell: &str| cell.split('\n').map(visible).collect::<Vec<_>>().join("\n");
        self.0.add_row(cells.into_iter().map(|cell| shown(cell.as_ref())));
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
