//! A sequence of steps: all of them run, each is timed and counted, and a table and one line show the result.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::tally::{MissingTool, Tally, is_ci};

const LOWEST_PRIORITY: i32 = 19;
/// The unit of times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

struct StepResult {
    name: String,
    took: Duration,
    tally: Tally,
}

/// Steps that have run, and lines to print at the end.
pub struct Steps {
    began: Instant,
    steps: Vec<StepResult>,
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

    /// Runs a step. An error counts as one failed test, and a [`MissingTool`] as one skipped test.
    pub fn count(&mut self, name: &str, step: impl FnOnce() -> Result<Tally>) {
        if !self.only.is_empty() && !self.only.iter().any(|text| name.contains(text)) {
            return;
        }
        println!("\n== {name}");
        let began = Instant::now();
        let tally = step().unwrap_or_else(|error| {
            println!("{name}: {error:#}");
            let mut tally = Tally::default();
            match error.downcast_ref() {
                Some(MissingTool(reason)) => tally.skip(1, &format!("{name}: {reason}")),
                None => tally.failed = 1,
            }
            tally
        });
        self.record(name, began.elapsed(), tally);
    }

    /// Adds the result of a step that has run.
    pub fn record(&mut self, name: &str, took: Duration, mut tally: Tally) {
        if is_ci() {
            self.note(tally.reject_missing_tools());
        }
        println!("== {name}: {tally}, {:.1} s", took.as_secs_f64());
        self.steps.push(StepResult { name: name.to_owned(), took, tally });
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

    /// Adds lines to print after the table of steps.
    pub fn note(&mut self, lines: Vec<String>) {
        self.notes.extend(lines);
    }

    /// The lines that [`Self::note`] has added.
    pub fn into_notes(self) -> Vec<String> {
        self.notes
    }

    /// The outcomes of all steps so far.
    pub fn sum(&self) -> Tally {
        let mut sum = Tally::default();
        for step in &self.steps {
            sum.add(&step.tally);
        }
        sum
    }

    /// Prints the time and the result of each step, the reasons of skips, and the notes. The last line is the sum.
    pub fn finish(&self) -> ExitCode {
        println!();
        for StepResult { name, took, tally } in &self.steps {
            let word = match tally {
                Tally { failed: 1.., .. } => "FAILED",
                Tally { passed: 0, skips, .. } if !skips.is_empty() => "skipped",
                _ => "ok",
            };
            println!("{:>7.1} s  {word:<7}  {:>4} passed  {name}", took.as_secs_f64(), tally.passed);
        }
        println!("{:>7.1} s  in all", self.began.elapsed().as_secs_f64());
        if let Some(seconds) =
            std::fs::read_to_string("/proc/self/stat").ok().and_then(|stat| cpu_seconds(&stat))
        {
            println!("{seconds:>7.1} s  of CPU time");
        }
        let sum = self.sum();
        for (reason, count) in &sum.skips {
            println!("{count:>4} skipped: {reason}");
        }
        for note in &self.notes {
            println!("{note}");
        }
        println!("{sum}");
        // A mistyped `--only` selects no step, and must not look like a success.
        if sum.failed == 0 && sum != Tally::default() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// The user and system time of a process and of its finished descendants: fields 14 to 17 in proc_pid_stat(5).
fn cpu_seconds(stat: &str) -> Option<f64> {
    // The second field is the name of the program, which may contain spaces.
    let (_, from_third) = stat.rsplit_once(") ")?;
    let ticks: Option<f64> =
        from_third.split(' ').skip(11).take(4).map(|field| field.parse::<f64>().ok()).sum();
    Some(ticks? / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn failure_in_the_background_counts() {
        let mut steps = Steps::default();
        steps.beside(
            |steps| steps.count("bad", || bail!("planted")),
            |steps| steps.count("good", || Ok(Tally::new(1, 0))),
        );
        assert_eq!(steps.sum(), Tally::new(1, 1));
    }

    #[test]
    fn a_step_that_fails_does_not_stop_the_next_and_is_counted() {
        let mut steps = Steps::default();
        steps.count("one", || bail!("no"));
        steps.count("two", || Ok(Tally::new(2, 0)));
        assert_eq!(steps.sum(), Tally::new(2, 1));
        assert_eq!(steps.finish(), ExitCode::FAILURE);
    }

    #[test]
    fn step_without_its_tool_is_skipped_except_in_ci() {
        let mut steps = Steps::default();
        steps.count("book", || bail!(MissingTool("no mdbook".to_owned())));
        let expected =
            if is_ci() { "0 passed, 1 failed, 0 skipped" } else { "0 passed, 0 failed, 1 skipped" };
        assert_eq!(steps.sum().to_string(), expected);
    }

    #[test]
    fn cpu_time_includes_child_processes() {
        assert_eq!(cpu_seconds("7 (a) b) R 1 7 7 0 -1 4 9 9 9 9 100 200 300 450 20 0"), Some(10.5));
    }
}
