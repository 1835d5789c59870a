//! Entities in three equal programs: their writes beside a Lua script, and their alarms.

use std::thread::sleep;

use anyhow::{Context, Result, ensure};

use super::embedded::{PROGRAM, Program};
use crate::figures::{ERRORS, Figures};
use crate::load::{CONNECTIONS, Done};
use crate::measure::{cost, settle};
use crate::setup::Size;
use crate::system::Server;

/// The tasks that set alarms. Many share each sync.
const ARMING_TASKS: usize = 512;

/// Increments a counter in states of this size.
pub(crate) fn writes(server: &mut Server, state_bytes: usize, size: Size) -> Result<Figures> {
    let mut programs = start(server)?;
    let program = programs.first_mut().context("the row has no node")?;
    without_errors(program.run(&format!("fill-{state_bytes}"), CONNECTIONS, size)?)?;
    settle(server)?;
    cost(server, || program.run("write", CONNECTIONS, size))
}

/// The cost of idle nodes with the same keys, without alarms and with alarms that are not due.
pub(crate) fn waiting_alarms(server: &mut Server, size: Size) -> Result<Figures> {
    let mut programs = start(server)?;
    let program = programs.first_mut().context("the row has no node")?;
    let mut figures = Figures::default();
    for (step, load) in [("without alarms", "fill-0"), ("with alarms", "alarms-far")] {
        without_errors(program.run(load, ARMING_TASKS, size)?)?;
        settle(server)?;
        let before = server.processes.cpu_seconds()?;
        sleep(size.time);
        let share = (server.processes.cpu_seconds()? - before) / size.time.as_secs_f64();
        figures.add(format!("{step}: CPU of all nodes, % of a core"), 100.0 * share);
        figures.add(format!("{step}: memory of all nodes, MB"), server.processes.resident_bytes()? / 1e6);
    }
    Ok(figures)
}

/// The time until all alarms of one second have run.
pub(crate) fn burst_of_alarms(server: &mut Server, size: Size) -> Result<Figures> {
    let done = run_once(server, "alarms-burst", ARMING_TASKS, size)?;
    let mut figures = Figures::default();
    figures.add("until the last alarm, s", done.seconds);
    figures.add(ERRORS, done.errors as f64);
    Ok(figures)
}

/// The lateness of an alarm in an idle cluster.
pub(crate) fn single_alarms(server: &mut Server, size: Size) -> Result<Figures> {
    let mut figures = Figures::default();
    figures.add("lateness at p99, ms", 1e3 * run_once(server, "alarms-single", 1, size)?.seconds);
    Ok(figures)
}

fn run_once(server: &mut Server, load: &str, tasks: usize, size: Size) -> Result<Done> {
    start(server)?.first_mut().context("the row has no node")?.run(load, tasks, size)
}

fn start(server: &mut Server) -> Result<Vec<Program>> {
    let path = xtask::build::release_of(PROGRAM)?;
    if server.system.peer.is_none() {
        return Program::start_cluster(server, &path, "entities");
    }
    let address = server.endpoint.addresses.first().context("the peer has no port")?.to_string();
    Ok(vec![Program::start(server, &path, &["scripts", &address])?.0])
}

fn without_errors(done: Done) -> Result<()> {
    ensure!(done.errors == 0, "not all keys were written: {}", done.first_error.unwrap_or_default());
    Ok(())
}
