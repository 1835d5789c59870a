//! A program with an embedded node, beside the same program with a Redis client. The CPU time is that of all processes.
//!
//! The program is the crate `bench-program`, so that this crate does not link a node.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::figures::Figures;
use crate::load::{CONNECTIONS, Done};
use crate::measure::{cost, settle};
use crate::setup::Size;
use crate::system::Server;

/// The package of the program, and its file.
pub(crate) const PROGRAM: &str = "slipring-bench-program";

/// A running program, which answers each line of its input with one line. It ends when this is dropped.
pub(super) struct Program {
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

/// Writes all keys, and then measures one of the program's loads on random keys.
pub(crate) fn measure(server: &mut Server, load: &str, tasks: usize, size: Size) -> Result<Figures> {
    let path = xtask::build::release_of(PROGRAM)?;
    let mut programs = if server.system.peer.is_some() {
        let address = server.endpoint.addresses.first().context("the peer has no port")?.to_string();
        vec![Program::start(server, &path, &["client", &address])?.0]
    } else {
        Program::start_cluster(server, &path, "buffered")?
    };
    let program = programs.first_mut().context("the row has no node")?;
    let filled = program.run("fill", CONNECTIONS, size)?;
    ensure!(filled.errors == 0, "not all keys were written: {}", filled.first_error.unwrap_or_default());
    settle(server)?;
    cost(server, || program.run(load, tasks, size))
}

impl Program {
    /// Starts a program for each node of the setup. `mode` is their first argument.
    pub(super) fn start_cluster(server: &mut Server, path: &Path, mode: &str) -> Result<Vec<Self>> {
        let mut programs = Vec::new();
        let mut seed = None;
        for number in 0..server.setup.nodes {
            let folder = server.folder().join(format!("data-{number}")).display().to_string();
            let mut arguments = vec![mode, &folder];
            arguments.extend(seed.as_deref());
            let (program, address) = Self::start(server, path, &arguments)?;
            programs.push(program);
            seed.get_or_insert(address);
        }
        Ok(programs)
    }

    /// Returns when the program is ready, with the address of its node or of its server.
    pub(super) fn start(server: &mut Server, path: &Path, arguments: &[&str]) -> Result<(Self, String)> {
        let mut child =
            Command::new(path).args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        server.processes.add(child);
        let (input, output) = pipes.context("the program has no pipes")?;
        let mut program = Self { input, output: BufReader::new(output) };
        let address = program.read_line()?;
        Ok((program, address))
    }

    pub(super) fn run(&mut self, load: &str, tasks: usize, size: Size) -> Result<Done> {
        writeln!(self.input, "{load} {tasks} {} {}", size.keys, size.time.as_secs_f64())?;
        let line = self.read_line()?;
        let mut words = line.splitn(4, ' ');
        let mut word = || words.next().with_context(|| format!("the program has answered {line:?}"));
        Ok(Done {
            operations: word()?.parse()?,
            errors: word()?.parse()?,
            seconds: word()?.parse()?,
            first_error: word().ok().map(str::to_owned),
            latencies: Vec::new(),
        })
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.output.read_line(&mut line)? > 0, "the program has ended");
        Ok(line.trim_end().to_owned())
    }
}
