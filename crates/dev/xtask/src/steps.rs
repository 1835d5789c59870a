//! A sequence of steps: all of them run, each is timed and counted, and a table and one line show the result.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

const LOWEST_PRIORITY: i32 = 19;

/// The numbers of passed and failed tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The tests that passed.
    pub passed: u64,
    /// The tests that failed.
    pub failed: u64,
}

impl Tally {
    /// The sum of both.
    pub fn plus(self, other: Self) -> Self {
        Self { passed: self.passed + other.passed, failed: self.failed + other.failed }
    }

    /// An error if any test failed.
    pub fn verdict(self) -> Result<()> {
        if self.failed > 0 {
            bail!("{} passed, {} failed", self.passed, self.failed);
        }
        Ok(())
    }

    /// Reads the closing line of a suite, as cargo and pytest write it; `None` for any other line.
    pub fn read(line: &str) -> Option<Self> {
        let plain = line.trim_matches(|letter| letter == '=' || letter == ' ');
        let is_cargo = plain.starts_with("test result: ");
        let is_pytest = plain.starts_with(|letter: char| letter.is_ascii_digit()) && plain.contains(" in ");
        if !is_cargo && !is_pytest {
            return None;
        }
        let words: Vec<&str> = plain.split_whitespace().collect();
        let mut tally = Self::default();
        let mut is_found = false;
        for pair in words.windows(2) {
            let [number, outcome] = pair else { continue };
            let Ok(number) = number.parse::<u64>() else { continue };
            match outcome.trim_end_matches([',', ';']) {
                "passed" => tally.passed += number,
                "failed" | "error" | "errors" => tally.failed += number,
                _ => continue,
            }
            is_found = true;
        }
        is_found.then_some(tally)
    }
}

struct Step {
    name: &'static str,
    took: Duration,
    tally: Tally,
}

/// Steps that have run, and lines to print at the end.
pub struct Steps {
    began: Instant,
    steps: Vec<Step>,
    notes: Vec<String>,
    /// If there are any, only steps with one of these texts in their names run.
    only: Vec<String>,
}

impl Default for Steps {
    fn default() -> Self {
        Self::only(Vec::new())
    }
}

impl Steps {
    /// Skips the steps that have none of these texts in their names. Without a text, all steps run.
    #[must_use]
    pub fn only(texts: Vec<String>) -> Self {
        Self { began: Instant::now(), steps: Vec::new(), notes: Vec::new(), only: texts }
    }

    /// Runs a step that counts as one test.
    pub fn run(&mut self, name: &'static str, step: impl FnOnce() -> Result<()>) -> &mut Self {
        self.count(name, || step().map(|()| Tally { passed: 1, failed: 0 }))
    }

    /// Runs a step that counts its own tests. An error counts as one more failure.
    pub fn count(&mut self, name: &'static str, step: impl FnOnce() -> Result<Tally>) -> &mut Self {
        if !self.only.is_empty() && !self.only.iter().any(|text| name.contains(text)) {
            return self;
        }
        println!("\n== {name}");
        let began = Instant::now();
        let tally = step().unwrap_or_else(|error| {
            println!("{name}: {error:#}");
            Tally { passed: 0, failed: 1 }
        });
        let took = began.elapsed();
        println!("== {name}: {} passed, {} failed, {:.1} s", tally.passed, tally.failed, took.as_secs_f64());
        self.steps.push(Step { name, took, tally });
        self
    }

    /// Runs two sequences at once. The first one gets the processors only while the second one waits.
    pub fn beside(&mut self, background: impl FnOnce(&mut Self) + Send, foreground: impl FnOnce(&mut Self)) {
        let yielding = |steps: &mut Self| {
            // Linux applies this to the thread and its programs alone.
            if let Err(error) = rustix::process::setpriority_process(None, LOWEST_PRIORITY) {
                println!("steps in the background keep their priority: {error}");
            }
            background(steps);
        };
        self.together(yielding, foreground);
    }

    /// Runs two sequences at once.
    pub fn together(&mut self, one: impl FnOnce(&mut Self) + Send, other: impl FnOnce(&mut Self)) {
        let mut others = Self::only(self.only.clone());
        std::thread::scope(|scope| {
            scope.spawn(|| one(&mut others));
            other(self);
        });
        self.steps.append(&mut others.steps);
        self.notes.append(&mut others.notes);
    }

    /// Notes how long all steps so far have taken.
    pub fn note_time(&mut self, name: &str) -> &mut Self {
        self.note(vec![format!("{:>7.1} s  of them for {name}", self.began.elapsed().as_secs_f64())])
    }

    /// Adds lines to print after the table of steps.
    pub fn note(&mut self, lines: Vec<String>) -> &mut Self {
        self.notes.extend(lines);
        self
    }

    /// Prints the time and the result of each step, then the notes. The last line is the sum.
    pub fn finish(&self) -> ExitCode {
        println!();
        let mut sum = Tally::default();
        for Step { name, took, tally } in &self.steps {
            let word = if tally.failed == 0 { "ok" } else { "FAILED" };
            println!("{:>7.1} s  {word:<6}  {:>4} passed  {name}", took.as_secs_f64(), tally.passed);
            sum = sum.plus(*tally);
        }
        println!("{:>7.1} s  in all", self.began.elapsed().as_secs_f64());
        self.notes.iter().for_each(|note| println!("{note}"));
        println!("{} passed, {} failed", sum.passed, sum.failed);
        if sum.failed == 0 && sum.passed > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_in_the_background_counts() {
        let mut steps = Steps::default();
        steps.beside(
            |steps| _ = steps.run("bad", || bail!("planted")),
            |steps| _ = steps.run("good", || Ok(())),
        );
        let failures: Vec<_> = steps.steps.iter().map(|step| (step.name, step.tally.failed)).collect();
        assert_eq!(failures, [("good", 0), ("bad", 1)]);
    }

    #[test]
    fn closing_lines_are_read_and_others_are_not() {
        let read = |line| Tally::read(line).map(|tally| (tally.passed, tally.failed));
        let cargo = "test result: FAILED. 12 passed; 3 failed; 0 ignored; 0 measured; 1 filtered out; finished in 0.1s";
        assert_eq!(read(cargo), Some((12, 3)));
        assert_eq!(read("41 passed in 101.52s (0:01:41)"), Some((41, 0)));
        assert_eq!(read("== 1 failed, 39 passed, 2 skipped, 1 error in 9.10s =="), Some((39, 2)));
        assert_eq!(read("2 skipped in 0.01s"), None);
        assert_eq!(read("running 3 tests"), None);
        assert_eq!(read("test a_write_that_failed_passed ... ok"), None);
    }

    #[test]
    fn a_step_that_fails_does_not_stop_the_next_and_is_counted() {
        let mut steps = Steps::default();
        let mut has_run = false;
        steps.run("one", || bail!("no")).run("two", || {
            has_run = true;
            Ok(())
        });
        assert!(has_run);
        assert_eq!(steps.steps.iter().map(|step| step.tally.failed).sum::<u64>(), 1);
        assert_eq!(steps.finish(), ExitCode::FAILURE);
    }
}
