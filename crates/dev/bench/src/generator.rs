//! A load from redis-benchmark. That program has no time limit, so it is killed, and the server counts its commands.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::client::Client;
use crate::load::{CONNECTIONS, Done};
use crate::peer::Server;
use crate::protocol::Protocol;
use crate::sample::Sample;

/// A load with latencies gets this multiple of the requests that its time allows at the last rate.
const MARGIN: f64 = 1.3;
/// Such a load is sent so often at most, if it ends too early. It may take so many times its time.
const ATTEMPTS: usize = 4;
const PATIENCE: f64 = 20.0;

/// Sends a load in the next turn of a server. `line` has further arguments, which must send `command`.
pub(crate) fn measure(server: &mut Server<'_>, command: &str, line: &str, time: Duration) -> Result<Sample> {
    server.let_others_run();
    measure_now(server, command, line, time)
}

/// As [`measure`], within the present turn.
pub(crate) fn measure_now(server: &Server<'_>, command: &str, line: &str, time: Duration) -> Result<Sample> {
    let line = format!("{} -n {} --csv {line}", connection(server)?, i32::MAX);
    let sample = server.measure_now(Client::open, |client| send(client, command, &line, time));
    Ok(Sample { latencies_us: None, ..sample.with_context(|| format!("redis-benchmark {line}"))? })
}

/// As [`measure_now`], with latencies. The program prints them only at its own end, so a short load first finds the number of requests.
pub(crate) fn measure_latencies(
    server: &Server<'_>,
    command: &str,
    line: &str,
    time: Duration,
) -> Result<Sample> {
    let mut sample = measure_now(server, command, line, time / 5)?;
    let limit = time.as_secs_f64() * PATIENCE;
    for _ in 0..ATTEMPTS {
        let operations = (sample.per_second * time.as_secs_f64() * MARGIN) as usize;
        let (line, mut report) = (
            format!("{limit} redis-benchmark {} -n {operations} {line}", connection(server)?),
            String::new(),
        );
        sample = server.measure_now(Client::open, |_| {
            let began = Instant::now();
            // The program fails at the first error reply.
            report = xtask::shell::output("timeout", &Vec::from_iter(line.split(' ')))?;
            Ok(Done { operations, seconds: began.elapsed().as_secs_f64(), ..Done::default() })
        })?;
        if operations as f64 >= sample.per_second * time.as_secs_f64() {
            let latencies = latencies_us(&report).with_context(|| format!("no latencies in {report}"))?;
            return Ok(Sample { latencies_us: Some(latencies), ..sample });
        }
    }
    bail!("the rate of {command} rose in each of {ATTEMPTS} loads; measure on a machine without other work")
}

/// The arguments that reach the data of a server.
fn connection(server: &Server<'_>) -> Result<String> {
    let (Protocol::Redis { database, .. }, Some(port)) =
        (server.endpoint.protocol, server.endpoint.ports.first())
    else {
        bail!("this system has no port for Redis clients");
    };
    Ok(format!("-p {port} --dbnum {database} -c {CONNECTIONS}"))
}

/// The median and p99 are in the last line of a report. For p99.9, it has the next higher percentile of its distribution.
fn latencies_us(report: &str) -> Option<[f64; 3]> {
    let summary: Vec<f64> =
        report.trim_end().lines().last()?.split_whitespace().flat_map(str::parse).collect();
    let [_, _, median, _, p99, _] = summary[..] else { return None };
    let p999 = report.lines().find_map(|line| {
        let (percent, rest) = line.split_once("% <= ")?;
        rest.split(' ')
            .next()?
            .parse()
            .ok()
            .filter(|_| percent.parse().is_ok_and(|percent: f64| percent >= 99.9))
    })?;
    Some([median, p99, p999].map(|ms| ms * 1e3))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_come_from_summary_and_distribution() {
        let report = "Latency by percentile distribution:\n99.805% <= 1.5 milliseconds (cumulative count 998)\n\
            99.902% <= 4.0 milliseconds (cumulative count 999)\n100.000% <= 9.0 milliseconds (cumulative count 1000)\n\
            avg min p50 p95 p99 max\n  0.3  0.1  0.25  0.5  1.0  9.0\n\n";
        assert_eq!(latencies_us(report), Some([250.0, 1000.0, 4000.0]));
        assert_eq!(latencies_us("Error from server"), None);
    }
}
