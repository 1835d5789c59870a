//! The record of one interface: a sorted file with a line for each entry.
//!
//! A line names an entry with its meaning, such as its type or its default. So an entry that changes is one that is gone.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

const HOW_TO_RESTORE: &str = "\
Programs rely on each entry of tests/offered: restore those that are gone. `cargo xtask fix` does not accept their loss.
Released enums are frozen, and so are the fields of structs and variants that programs can build or destructure. They \
cannot become #[non_exhaustive] either. Put new planted bugs, faults, layout commands and other additions into a private \
or #[non_exhaustive] successor. Give a new method of a trait a default.";

/// The entries that an interface offers now.
pub(crate) struct Record {
    pub(crate) name: &'static str,
    pub(crate) entries: BTreeSet<String>,
}

impl Record {
    /// Adds the entries to the file in `folder`.
    pub(crate) fn add(&self, folder: &Path) -> Result<()> {
        let lines: String =
            self.recorded(folder)?.union(&self.entries).map(|entry| format!("{entry}\n")).collect();
        Ok(std::fs::write(self.path(folder), lines)?)
    }

    fn recorded(&self, folder: &Path) -> Result<BTreeSet<String>> {
        let path = self.path(folder);
        let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    fn path(&self, folder: &Path) -> PathBuf {
        folder.join(self.name).with_extension("txt")
    }
}

/// Fails if an entry of a record is not offered, or if an offered one is not recorded.
pub(crate) fn check(records: &[Record], folder: &Path) -> Result<()> {
    let new = additions(records, folder)?;
    ensure!(new.is_empty(), "{}\n`cargo xtask fix` records new entries in tests/offered", new.join("\n"));
    Ok(())
}

/// Records the new entries. If an entry is gone, fails and writes nothing, so that no part of a break is recorded.
pub(crate) fn update(records: &[Record], folder: &Path) -> Result<()> {
    additions(records, folder)?;
    records.iter().try_for_each(|record| record.add(folder))
}

/// A line for each entry that is not recorded yet. Fails if a recorded entry is gone.
fn additions(records: &[Record], folder: &Path) -> Result<Vec<String>> {
    let mut new = Vec::new();
    let mut gone = Vec::new();
    for record in records {
        let recorded = record.recorded(folder)?;
        let name = record.name;
        new.extend(record.entries.difference(&recorded).map(|entry| format!("new in {name}: {entry}")));
        gone.extend(
            recorded.difference(&record.entries).map(|entry| format!("gone or changed in {name}: {entry}")),
        );
    }
    ensure!(gone.is_empty(), "{}\n{HOW_TO_RESTORE}", [new, gone].concat().join("\n"));
    Ok(new)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const RELEASED: &str = "E has exactly the variants (A)";

    fn released() -> TempDir {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("library.txt"), RELEASED).expect("written");
        folder
    }

    fn library(entries: &[&str]) -> [Record; 1] {
        [Record { name: "library", entries: entries.iter().copied().map(str::to_owned).collect() }]
    }

    #[test]
    fn new_entry_passes_after_an_update() {
        let folder = released();
        let grown = library(&[RELEASED, "x::f"]);
        assert!(check(&grown, folder.path()).is_err());
        update(&grown, folder.path()).expect("nothing is gone");
        check(&grown, folder.path()).expect("all is recorded");
    }

    #[test]
    fn update_does_not_accept_a_changed_entry() {
        let folder = released();
        let changed = library(&["E has exactly the variants (A, B)"]);
        for result in [update(&changed, folder.path()), check(&changed, folder.path())] {
            let message = result.expect_err("an entry is gone").to_string();
            assert!(message.contains(&format!("gone or changed in library: {RELEASED}")), "{message}");
            assert!(message.contains("successor"), "{message}");
        }
        check(&library(&[RELEASED]), folder.path()).expect("the file is unchanged");
    }
}
