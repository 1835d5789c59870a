//! The jobs a second of BullMQ on a strong bucket, beside Valkey with a sync before each answer.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use xtask::shell::root;
use xtask::tools;

use crate::comparison::{Comparison, Round};
use crate::load::Done;
use crate::peer::{Redis, Setup, Surface};
use crate::sample::Sample;
use crate::scale::Scale;

/// The programs and the libraries of `cargo xtask apps`.
const SOURCES: &str = "tests/apps/node";
const LIBRARIES: &str = "target/apps/node";

/// Installs BullMQ if it is missing.
pub(super) fn compare(scale: &Scale) -> Result<Comparison> {
    tools::node()?;
    tools::node_packages(&root().join(SOURCES), &root().join(LIBRARIES))?;
    let time = scale.time;
    Ok(Comparison {
        name: "bullmq",
        title: "strong",
        loads: vec!["one job: add, process, remove".to_owned()],
        peers: vec![
            Box::new(Redis::valkey(Setup::SyncedDisk)),
            scale.slipring(Setup::SyncedDisk, Surface::Redis),
        ],
        rounds: scale.rounds,
        work: Box::new(move |server| {
            let port = *server.endpoint.ports.first().context("a system has a port")?;
            let sample = server.measure_in_turn(|_| Ok(()), |()| work(port, time))?;
            Ok(Round { samples: vec![Sample { latencies_us: None, ..sample }], figures: Vec::new() })
        }),
    })
}

fn work(port: u16, time: Duration) -> Result<Done> {
    let mut program = Command::new("node");
    program
        .arg(root().join(SOURCES).join("bullmq_bench.js"))
        .args([port.to_string(), time.as_secs().to_string()]);
    let output = program.env("NODE_PATH", root().join(LIBRARIES).join("node_modules")).output()?;
    ensure!(output.status.success(), "BullMQ failed: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout)?;
    let (jobs, seconds) = text.trim().split_once(' ').context("the program prints two numbers")?;
    Ok(Done { operations: jobs.parse()?, seconds: seconds.parse()?, ..Done::default() })
}
