//! The time and the memory of a client command.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::nodes::Node;
use crate::processes::peak_bytes;

/// The interval between two looks at the process.
const INTERVAL: Duration = Duration::from_millis(5);

/// The duration of a command, and its most memory.
pub(crate) struct Cost {
    pub(crate) seconds: f64,
    pub(crate) megabytes: f64,
}

impl Cost {
    /// Runs a command with a path as its last argument.
    pub(crate) fn of(binary: &str, node: &Node, command: &[&str], path: &Path) -> Result<Self> {
        let (began, url) = (Instant::now(), format!("http://{}", node.http));
        let mut child = Command::new(binary)
            .args(command)
            .args(["--node", &url])
            .arg(path)
            .stdout(Stdio::null())
            .spawn()?;
        let mut bytes = 0.0;
        while child.try_wait()?.is_none() {
            // A process that has just ended has no such figure.
            bytes = peak_bytes(child.id()).unwrap_or(bytes);
            std::thread::sleep(INTERVAL);
        }
        ensure!(child.wait()?.success(), "`slipring {}` has failed", command.join(" "));
        Ok(Self { seconds: began.elapsed().as_secs_f64(), megabytes: bytes / 1e6 })
    }
}
