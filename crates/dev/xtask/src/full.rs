//! Runs the parts of the full run, and remembers the last result of each in `target/full-run`.
//!
//! Invariant: a result counts only for the exact files that were tested, and only if all steps of its part were selected.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::{Value, json};
use xtask::shell::root;
use xtask::steps::Steps;
use xtask::tally::Tally;

use crate::git::{self, Snapshot};
use crate::parts::Part;
use crate::step;

/// A part that takes longer should be divided. It still passes, because the time depends on the machine.
const PART_TIME_MAX: Duration = Duration::from_secs(30 * 60);

/// What to do with a part that has already passed on the current files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfPassed {
    Reuse,
    Repeat,
}

/// The last result of a part.
#[derive(Debug, PartialEq, Eq)]
struct PartResult {
    snapshot: Snapshot,
    seconds: u64,
    tally: Tally,
    /// The lines after the table of steps, which name flaky tests.
    notes: Vec<String>,
}

impl PartResult {
    /// Returns `None` for a missing or damaged file, so that the part runs again.
    fn load(path: &Path) -> Option<Self> {
        let value: Value = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
        let text = |key| value.get(key)?.as_str().map(str::to_owned);
        let number = |key| value.get(key)?.as_u64();
        let skips = serde_json::from_value(value.get("skips")?.clone()).ok()?;
        Some(Self {
            snapshot: Snapshot { tree: text("tree")?, label: text("commit")? },
            seconds: number("seconds")?,
            tally: Tally { passed: number("passed")?, failed: number("failed")?, skips },
            notes: serde_json::from_value(value.get("notes")?.clone()).ok()?,
        })
    }

    fn save(&self, path: &Path) -> Result<()> {
        let value = json!({
            "tree": self.snapshot.tree,
            "commit": self.snapshot.label,
            "seconds": self.seconds,
            "passed": self.tally.passed,
            "failed": self.tally.failed,
            "skips": self.tally.skips,
            "notes": self.notes,
        });
        Ok(std::fs::write(path, value.to_string())?)
    }

    fn has_passed_on(&self, current: &Snapshot) -> bool {
        self.tally.failed == 0 && self.snapshot.tree == current.tree
    }
}

/// Prints each part with its last result.
pub(crate) fn list(parts: &[Part]) -> Result<()> {
    let current = git::snapshot(&root())?;
    let mut passed = 0;
    for part in parts {
        let Some(result) = PartResult::load(&result_path(part)) else {
            println!("{:<26}  not run", part.name);
            continue;
        };
        let state = if result.has_passed_on(&current) {
            passed += 1;
            "passed"
        } else if result.tally.failed > 0 {
            "FAILED"
        } else {
            "outdated"
        };
        let PartResult { snapshot, seconds, tally, .. } = result;
        println!("{:<26}  {state:<8}  {seconds:>5} s  on {}: {tally}", part.name, snapshot.label);
    }
    println!("{passed} of {} parts have passed on {}", parts.len(), current.label);
    Ok(())
}

/// Runs parts in their order, also after a failure. Each part becomes one row of `steps`.
pub(crate) fn run(parts: &[Part], if_passed: IfPassed, steps: &mut Steps) -> Result<()> {
    std::fs::create_dir_all(results_folder())?;
    for part in parts {
        let snapshot = git::snapshot(&root())?;
        let earlier = PartResult::load(&result_path(part));
        let mut name = part.name.clone();
        let result = match earlier {
            Some(result) if if_passed == IfPassed::Reuse && result.has_passed_on(&snapshot) => {
                name += &format!(" (earlier, on {})", result.snapshot.label);
                result
            }
            _ => run_part(part, snapshot)?,
        };
        steps.record(&name, Duration::from_secs(result.seconds), result.tally);
        steps.note(result.notes);
    }
    Ok(())
}

fn run_part(part: &Part, snapshot: Snapshot) -> Result<PartResult> {
    println!("\n==== part {}", part.name);
    let began = Instant::now();
    let mut steps = Steps::default();
    step::run_with_needs(&part.plan, &mut steps);
    let took = began.elapsed();
    let mut result =
        PartResult { snapshot, seconds: took.as_secs(), tally: steps.sum(), notes: steps.into_notes() };
    if took > PART_TIME_MAX {
        result.notes.push(format!("{} took {} minutes, with its builds", part.name, result.seconds / 60));
    }
    if git::snapshot(&root())?.tree == result.snapshot.tree {
        result.save(&result_path(part))?;
    } else {
        result.notes.push(format!("{} is not remembered, because files changed while it ran", part.name));
    }
    Ok(result)
}

fn results_folder() -> PathBuf {
    root().join("target/full-run")
}

fn result_path(part: &Part) -> PathBuf {
    results_folder().join(format!("{}.json", part.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(tree: &str) -> Snapshot {
        Snapshot { tree: tree.to_owned(), label: "12345678+changes".to_owned() }
    }

    fn result(tally: Tally) -> PartResult {
        PartResult { snapshot: snapshot("a"), seconds: 7, tally, notes: vec!["FLAKY a.py::b".to_owned()] }
    }

    #[test]
    fn only_a_pass_on_the_same_files_is_reused() {
        assert!(result(Tally::new(3, 0)).has_passed_on(&snapshot("a")));
        assert!(!result(Tally::new(3, 0)).has_passed_on(&snapshot("b")));
        assert!(!result(Tally::new(3, 1)).has_passed_on(&snapshot("a")));
    }

    #[test]
    fn result_is_loaded_whole_or_not_at_all() -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let mut saved = result(Tally::new(3, 0));
        saved.tally.skip(2, "mounts need root");
        saved.save(file.path())?;
        assert_eq!(PartResult::load(file.path()), Some(saved));
        file.as_file().set_len(20)?;
        assert_eq!(PartResult::load(file.path()), None);
        Ok(())
    }
}
