//! The options and the loop of a benchmark with parts that each have their own section in the manual.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::Result;
use clap::{Args, ValueEnum};

use crate::document::Section;

/// The parts of one benchmark.
pub(crate) trait Parts: ValueEnum + Copy + Send + Sync + 'static {
    fn section(self) -> Section;
}

#[derive(Args)]
pub(crate) struct Selection<P: Parts> {
    /// Measure only this part. May be repeated.
    #[arg(long, value_name = "PART", value_enum)]
    only: Vec<P>,
    /// Measure this binary of Slipring, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Write the results of each part to docs/reference when that part ends.
    #[arg(long)]
    pub(crate) write: bool,
}

impl<P: Parts> Selection<P> {
    pub(crate) fn parts(&self) -> &[P] {
        if self.only.is_empty() { P::value_variants() } else { &self.only }
    }

    pub(crate) fn binary(&self) -> Result<String> {
        crate::binary::binary(self.binary.as_ref())
    }

    /// Prints the tables that `measure` returns for each part. Their heading names the `rounds`, if all parts have the same.
    pub(crate) fn run(&self, rounds: Option<u32>, measure: impl Fn(P) -> Result<String>) -> Result<()> {
        let processors = std::thread::available_parallelism()?;
        let rounds = match rounds {
            None => String::new(),
            Some(1) => ", 1 round".to_owned(),
            Some(rounds) => format!(", {rounds} rounds"),
        };
        for part in self.parts() {
            // A long run must not end without a place for its results.
            self.write.then(|| part.section().read()).transpose()?;
            let began = Instant::now();
            let tables = measure(*part)?;
            let seconds = began.elapsed().as_secs();
            let text = format!("{processors} processors{rounds}. The part took {seconds} s.\n{tables}");
            println!("{text}");
            if self.write {
                part.section().write(&text)?;
            }
        }
        Ok(())
    }
}
