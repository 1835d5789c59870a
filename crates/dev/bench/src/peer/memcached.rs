//! memcached, which keeps its keys in the memory of one process.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::{Peer, free_ports, wait_until};
use crate::load::Endpoint;
use crate::processes::Processes;
use crate::protocol::Protocol;
use xtask::tools;

/// The memory in MiB: more than all keys need.
const MEMORY: &str = "2048";

#[derive(Default)]
pub(crate) struct Memcached {
    program: String,
}

impl Peer for Memcached {
    fn name(&self) -> &'static str {
        "memcached"
    }

    fn install(&mut self) -> Result<String> {
        self.program = tools::MEMCACHED.install()?;
        let text = xtask::shell::output(&self.program, &["--version"])?;
        Ok(text.split_whitespace().last().context("no version")?.to_owned())
    }

    fn start(&self, _folder: &Path, processes: &mut Processes) -> Result<Endpoint> {
        let [port] = free_ports()?;
        // The user counts only for root, which memcached refuses otherwise.
        let line = ["-l", "127.0.0.1", "-p", &port.to_string(), "-m", MEMORY, "-u", "root"];
        let child = Command::new(&self.program).args(line).stdout(Stdio::null()).spawn()?;
        processes.add(child);
        wait_until(|| Ok(std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()))?;
        Ok(Endpoint { hosts: Vec::new(), protocol: Protocol::Memcached, ports: vec![port], slots: None })
    }
}
