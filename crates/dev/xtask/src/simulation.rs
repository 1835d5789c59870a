//! The kinds of simulator runs, and how many seeds each test run gives them.

use std::ops::Range;

use anyhow::Result;
use xtask::build::{self, SIMULATOR};
use xtask::shell::run_with;

/// One kind of simulator run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    flags: &'static [&'static str],
    /// The seeds of the usual run. It is 0 if the simulator's own tests run the first seeds.
    pub(crate) usual_seeds: u64,
    /// The seeds of the full run, including those of the usual run.
    pub(crate) seeds: u64,
    /// The most seeds in one part of the full run.
    seeds_per_part: u64,
}

#[rustfmt::skip]
pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario { name: "quorum", flags: &[], usual_seeds: 64, seeds: 2000, seeds_per_part: 250 },
    Scenario { name: "strong", flags: &["--strong"], usual_seeds: 24, seeds: 1000, seeds_per_part: 250 },
    Scenario { name: "degraded", flags: &["--degraded"], usual_seeds: 0, seeds: 500, seeds_per_part: 250 },
    Scenario { name: "clocks", flags: &["--clocks"], usual_seeds: 0, seeds: 500, seeds_per_part: 250 },
    Scenario { name: "federation", flags: &["--federation"], usual_seeds: 0, seeds: 1000, seeds_per_part: 250 },
    Scenario { name: "global", flags: &["--global"], usual_seeds: 0, seeds: 100, seeds_per_part: 100 },
    Scenario { name: "blobs", flags: &["--blobs"], usual_seeds: 0, seeds: 1000, seeds_per_part: 250 },
    Scenario { name: "logs", flags: &["--logs"], usual_seeds: 0, seeds: 1000, seeds_per_part: 250 },
    Scenario { name: "collections", flags: &["--collections"], usual_seeds: 0, seeds: 200, seeds_per_part: 200 },
    Scenario { name: "merging", flags: &["--merging"], usual_seeds: 0, seeds: 500, seeds_per_part: 250 },
    Scenario { name: "one-client", flags: &["--one-client", "--allow-late-merges"], usual_seeds: 0, seeds: 500, seeds_per_part: 250 },
    Scenario { name: "convert", flags: &["--convert"], usual_seeds: 0, seeds: 500, seeds_per_part: 500 },
    Scenario { name: "transactions", flags: &["--transactions"], usual_seeds: 0, seeds: 500, seeds_per_part: 250 },
    Scenario { name: "alarms", flags: &["--alarms"], usual_seeds: 0, seeds: 100, seeds_per_part: 100 },
    Scenario { name: "shard-splits", flags: &["--transactions", "--shard-splits"], usual_seeds: 0, seeds: 500, seeds_per_part: 125 },
    Scenario { name: "swaps", flags: &["--swaps"], usual_seeds: 0, seeds: 500, seeds_per_part: 250 },
    Scenario { name: "availability", flags: &["--availability"], usual_seeds: 0, seeds: 300, seeds_per_part: 150 },
    Scenario { name: "sloppy", flags: &["--sloppy"], usual_seeds: 0, seeds: 500, seeds_per_part: 500 },
    Scenario { name: "lists", flags: &["--collections", "--strong"], usual_seeds: 0, seeds: 200, seeds_per_part: 200 },
];

impl Scenario {
    /// The seeds that the full run adds, in one range for each part.
    pub(crate) fn further_seeds(&self) -> impl Iterator<Item = Range<u64>> {
        let starts = (self.usual_seeds..self.seeds).step_by(self.seeds_per_part as usize);
        starts.map(|start| start..self.seeds.min(start + self.seeds_per_part))
    }

    /// Whether only the full run has these seeds. They are so many that a build of their own saves time.
    pub(crate) fn are_further(&self, seeds: &Range<u64>) -> bool {
        seeds.end > self.usual_seeds
    }

    pub(crate) fn run(&self, seeds: &Range<u64>) -> Result<()> {
        let first = seeds.start.to_string();
        let count = (seeds.end - seeds.start).to_string();
        let simulator =
            if self.are_further(seeds) { build::fast_simulator()? } else { build::for_tests(SIMULATOR)? };
        let arguments = [&["--from", &first, "--seeds", &count], self.flags].concat();
        run_with(&simulator.to_string_lossy(), &arguments, &[])
    }
}
