//! Real job frameworks with their default settings. They use the libraries of `cargo xtask apps`, and install them if they are missing.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use xtask::shell::root;
use xtask::tools;

use crate::figures::Figures;
use crate::load::Done;
use crate::measure::cost;
use crate::setup::Size;
use crate::system::Server;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Framework {
    BullMq,
    Sidekiq,
}

impl Framework {
    /// The cost of a job.
    pub(crate) fn measure(self, server: &Server, size: Size) -> Result<Figures> {
        self.measure_through(server, server.endpoint.first()?.port(), size)
    }

    /// The same through any port.
    pub(crate) fn measure_through(self, server: &Server, port: u16, size: Size) -> Result<Figures> {
        let program = self.program(port, size.time)?;
        cost(server, || finish(program))
    }

    /// Adds jobs for some time, and waits until all are complete.
    pub(crate) fn run(self, port: u16, time: Duration) -> Result<Done> {
        finish(self.program(port, time)?)
    }

    fn program(self, port: u16, time: Duration) -> Result<Command> {
        let seconds = time.as_secs_f64().to_string();
        match self {
            Self::BullMq => {
                let sources = root().join("tests/apps/node");
                let libraries = root().join("target/apps/node");
                tools::node()?;
                tools::node_packages(&sources, &libraries)?;
                let mut program = Command::new("node");
                program.arg(sources.join("bullmq_bench.js")).env("NODE_PATH", libraries.join("node_modules"));
                program.arg(port.to_string()).arg(seconds);
                Ok(program)
            }
            Self::Sidekiq => {
                tools::apps()?;
                let mut program = Command::new("ruby");
                program.arg(root().join("tests/apps/ruby/sidekiq_bench.rb"));
                program.env("APP_PORT", port.to_string()).env("APP_SECONDS", seconds);
                Ok(program)
            }
        }
    }
}

/// Runs a program that prints the number of its jobs, and their seconds.
fn finish(mut program: Command) -> Result<Done> {
    let output = program.output()?;
    ensure!(output.status.success(), "the program failed: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout)?;
    let (jobs, seconds) = text.trim().split_once(' ').context("the program prints two numbers")?;
    Ok(Done { operations: jobs.parse()?, seconds: seconds.parse()?, ..Done::default() })
}
