//! The record of one interface: a sorted file with a line for each entry.
//!
//! A line names an entry with its meaning, such as its type or its default. So an entry that changes is one that is gone.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use xtask::shell::root;

/// The entries that an interface offers now.
pub(crate) struct Record {
    pub(crate) name: &'static str,
    pub(crate) entries: BTreeSet<String>,
}

impl Record {
    /// Adds the entries to the file.
    pub(crate) fn add(&self) -> Result<()> {
        let known = if self.path().exists() { self.recorded()? } else { BTreeSet::new() };
        let lines: String = known.union(&self.entries).map(|entry| format!("{entry}\n")).collect();
        Ok(std::fs::write(self.path(), lines)?)
    }

    fn recorded(&self) -> Result<BTreeSet<String>> {
        let text = std::fs::read_to_string(self.path()).with_context(|| self.path().display().to_string())?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    fn differences(&self, recorded: &BTreeSet<String>) -> Vec<String> {
        let gone = recorded
            .difference(&self.entries)
            .map(|entry| format!("gone or changed in {}: {entry}", self.name));
        let new = self.entries.difference(recorded).map(|entry| format!("new in {}: {entry}", self.name));
        gone.chain(new).collect()
    }

    fn path(&self) -> PathBuf {
        root().join("tests/offered").join(self.name).with_extension("txt")
    }
}

/// Fails if an entry of a record is not offered, or if an offered one is not recorded.
pub(crate) fn check(records: &[Record]) -> Result<()> {
    let mut differences = Vec::new();
    for record in records {
        differences.extend(record.differences(&record.recorded()?));
    }
    if differences.is_empty() {
        return Ok(());
    }
    bail!(
        "{}\nPrograms rely on each entry of tests/offered: restore those that are gone. `cargo xtask fix` records the new ones",
        differences.join("\n")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_entry_is_gone_and_new() {
        let set = |lines: [&str; 2]| BTreeSet::from(lines.map(str::to_owned));
        let record = Record { name: "commands", entries: set(["--data", "--port default 2"]) };
        assert_eq!(record.differences(&record.entries), [""; 0]);
        assert_eq!(
            record.differences(&set(["--data", "--port default 1"])),
            ["gone or changed in commands: --port default 1", "new in commands: --port default 2"]
        );
    }
}
