//! The sum of passed, failed and skipped tests, as read from the output of Cargo and pytest.
//!
//! Invariant: in CI a skip is a failure unless its reason is listed here, so a missing tool cannot go unnoticed.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Result, bail};

/// Cargo has no skipped outcome. A Rust test that cannot run writes this and its reason to `io::stdout()`, and passes.
const RUST_SKIP: &str = "test skipped: ";

/// Phrases in the reasons of the skips that CI accepts.
const ACCEPTED_IN_CI: &[&str] = &[
    // The machine lacks a privilege or a kernel feature.
    "need root",
    "needs root",
    "only root",
    "control group",
    "network namespaces",
    // The case does not apply.
    "its program has no TLS",
    "redis-server has no leader",
    "expected failure",
    // The machine has no access to the internet.
    "advisory database is out of reach",
    // A shallow clone, or a source archive.
    "lacks the commit of the last release",
];

/// The error of a step that cannot run on this machine. The step counts as skipped, with this reason.
#[derive(Debug)]
pub struct MissingTool(pub String);

impl fmt::Display for MissingTool {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for MissingTool {}

/// Whether the variable `CI` is `true`.
pub fn is_ci() -> bool {
    std::env::var_os("CI").is_some_and(|value| value == "true")
}

/// The outcomes of some tests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The tests that passed.
    pub passed: u64,
    /// The tests that failed.
    pub failed: u64,
    /// The number of skipped tests for each reason.
    pub skips: BTreeMap<String, u64>,
}

impl Tally {
    /// A tally without skipped tests.
    pub fn new(passed: u64, failed: u64) -> Self {
        Self { passed, failed, skips: BTreeMap::new() }
    }

    /// Adds the outcomes of other tests.
    pub fn add(&mut self, other: &Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        for (reason, count) in &other.skips {
            self.skip(*count, reason);
        }
    }

    /// Counts skipped tests.
    pub fn skip(&mut self, count: u64, reason: &str) {
        *self.skips.entry(reason.to_owned()).or_default() += count;
    }

    /// Turns the skips that CI does not accept into failures. Returns a message for each reason.
    pub fn reject_missing_tools(&mut self) -> Vec<String> {
        let mut messages = Vec::new();
        for (reason, count) in std::mem::take(&mut self.skips) {
            if ACCEPTED_IN_CI.iter().any(|phrase| reason.contains(phrase)) {
                self.skip(count, &reason);
            } else {
                self.failed += count;
                messages.push(format!("{count} failed, because CI must have every tool: {reason}"));
            }
        }
        messages
    }

    /// An error if any test failed.
    pub fn verdict(mut self) -> Result<()> {
        if is_ci() {
            for message in self.reject_missing_tools() {
                println!("{message}");
            }
        }
        if self.failed > 0 {
            bail!("{self}");
        }
        Ok(())
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let skipped: u64 = self.skips.values().sum();
        write!(formatter, "{} passed, {} failed, {skipped} skipped", self.passed, self.failed)
    }
}

/// Adds up the output of `cargo test`, or of `pytest -rsx`.
#[derive(Default)]
pub(crate) struct TallyReader {
    tally: Tally,
    /// The skipped tests that Cargo reports as passed.
    rust_skips: u64,
}

impl TallyReader {
    pub(crate) fn read(&mut self, line: &str) {
        if let Some((count, reason)) = pytest_skip(line) {
            self.tally.skip(count, reason);
        } else if let Some(test) = line.strip_prefix("XFAIL ") {
            self.tally.skip(1, &format!("expected failure of {test}"));
        } else if let Some((_, reason)) = line.split_once(RUST_SKIP) {
            self.tally.skip(1, reason);
            self.rust_skips += 1;
        } else {
            self.read_closing_line(line);
        }
    }

    fn read_closing_line(&mut self, line: &str) {
        let plain = line.trim_matches(['=', ' ']);
        let is_cargo = plain.starts_with("test result: ");
        let is_pytest = plain.starts_with(|letter: char| letter.is_ascii_digit()) && plain.contains(" in ");
        if !is_cargo && !is_pytest {
            return;
        }
        let words: Vec<&str> = plain.split_whitespace().collect();
        for pair in words.windows(2) {
            let [number, outcome] = pair else { continue };
            let Ok(number) = number.parse::<u64>() else { continue };
            match outcome.trim_end_matches([',', ';']) {
                "passed" => self.tally.passed += number,
                "failed" | "error" | "errors" => self.tally.failed += number,
                "ignored" if is_cargo && number > 0 => self.tally.skip(number, "marked as ignored"),
                _ => {}
            }
        }
    }

    pub(crate) fn finish(mut self) -> Tally {
        self.tally.passed = self.tally.passed.saturating_sub(self.rust_skips);
        self.tally
    }
}

/// The count and the reason in `SKIPPED [3] file.py:12: reason`.
fn pytest_skip(line: &str) -> Option<(u64, &str)> {
    let (count, rest) = line.strip_prefix("SKIPPED [")?.split_once("] ")?;
    let (_, reason) = rest.split_once(": ")?;
    Some((count.parse().ok()?, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &[&str]) -> Tally {
        let mut reader = TallyReader::default();
        for line in lines {
            reader.read(line);
        }
        reader.finish()
    }

    #[test]
    fn closing_lines_are_read_and_others_are_not() {
        let cargo = "test result: FAILED. 12 passed; 3 failed; 0 ignored; 1 filtered out; finished in 0.1s";
        assert_eq!(read(&[cargo]), Tally::new(12, 3));
        assert_eq!(read(&["41 passed in 101.52s (0:01:41)"]), Tally::new(41, 0));
        assert_eq!(read(&["== 1 failed, 39 passed, 1 error in 9.10s =="]), Tally::new(39, 2));
        assert_eq!(read(&["running 3 tests", "test write_that_failed_passed ... ok"]), Tally::default());
    }

    #[test]
    fn pytest_skips_are_summed_by_reason() {
        let tally = read(&[
            "SKIPPED [2] tests/e2e/test_a.py:7: no tool: install it",
            "SKIPPED [1] tests/e2e/test_b.py: no tool: install it",
            "XFAIL tests/e2e/test_b.py::test_c - a known bug",
            "5 passed, 3 skipped, 1 xfailed in 1.0s",
        ]);
        assert_eq!(tally.to_string(), "5 passed, 0 failed, 4 skipped");
        assert_eq!(tally.skips.get("no tool: install it"), Some(&3));
    }

    #[test]
    fn skipped_rust_test_does_not_count_as_passed() {
        let tally =
            read(&["test a ... test skipped: mounts need root", "test result: ok. 3 passed; 0 failed"]);
        assert_eq!(tally.to_string(), "2 passed, 0 failed, 1 skipped");
    }

    #[test]
    fn ci_rejects_a_missing_tool_but_not_a_missing_privilege() {
        let mut tally = Tally::default();
        tally.skip(2, "MinIO is not installed");
        tally.skip(3, "mounts need root");
        assert_eq!(tally.reject_missing_tools().len(), 1);
        assert_eq!(tally.to_string(), "0 passed, 2 failed, 3 skipped");
    }
}
