//! A load from redis-benchmark. That program has no time limit, so it is killed, and the server counts its commands.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::client::Client;
use crate::load::{CONNECTIONS, Done};
use crate::peer::Server;
use crate::sample::Sample;

/// Sends a load to database 0 in the next turn of a server. `line` has further arguments, which must send `command`.
pub(super) fn measure(server: &mut Server<'_>, command: &str, line: &str, time: Duration) -> Result<Sample> {
    let port = server.endpoint.ports.first().context("a system has a port")?;
    let line = format!("-p {port} -c {CONNECTIONS} -n {} --csv {line}", i32::MAX);
    let sample = server.measure_in_turn(Client::open, |client| send(client, command, &line, time));
    Ok(Sample { latencies_us: None, ..sample.with_context(|| format!("redis-benchmark {line}"))? })
}

fn send(client: &mut Client, command: &str, line: &str, time: Duration) -> Result<Done> {
    let calls = format!("cmdstat_{}:calls=", command.to_lowercase());
    let errors = |client: &mut Client| client.counter("stats", "total_error_replies:");
    let (calls_before, errors_before) = (client.counter("commandstats", &calls)?, errors(client)?);
    let mut program = Command::new("redis-benchmark");
    program.args(line.split(' ')).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = program.spawn().context("it cannot be run; is it installed?")?;
    let began = Instant::now();
    std::thread::sleep(time);
    let has_ended = child.try_wait()?.is_some();
    child.kill()?;
    let seconds = began.elapsed().as_secs_f64();
    let output = child.wait_with_output()?;
    ensure!(!has_ended, "it ended early: {}", String::from_utf8_lossy(&output.stderr));
    let operations = client.counter("commandstats", &calls)? - calls_before;
    ensure!(errors(client)? == errors_before, "errors: {}", client.text(&["INFO", "errorstats"])?);
    ensure!(operations > 0, "the server counted no {command}");
    Ok(Done { operations, seconds, ..Done::default() })
}
