//! Counts the file syncs of some processes, with `perf stat` on a tracepoint of the file system.
//!
//! The kernel only increments a counter, so the servers are never stopped as under strace. Unlike a preloaded library, the
//! tracepoint also sees programs in Go and writes with `O_DSYNC`. New threads and child processes inherit the counter.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use anyhow::{Context, Result, anyhow, bail};
use xtask::tools;

use crate::processes::Processes;

/// perf cannot attach if a thread ends at that moment.
const ATTEMPTS_MAX: usize = 3;

static PERF: LazyLock<Result<String>> = LazyLock::new(|| tools::PERF.install());

/// A running count. It ends when the input of perf closes, so also when this is dropped.
pub(crate) struct SyncCounter {
    perf: Child,
    event: &'static str,
}

impl SyncCounter {
    /// Returns when perf counts. `folder` contains the files of the processes.
    pub(crate) fn start(processes: &Processes, folder: &Path) -> Result<Self> {
        let event = tracepoint(folder)?;
        let program = PERF.as_ref().map_err(|error| anyhow!("{error:#}"))?;
        let ids: Vec<String> = processes.ids().map(|id| id.to_string()).collect();
        let mut command = Command::new(program);
        command.args(["stat", "-x,", "-e", event, "-p", &ids.join(","), "--", "cat"]).env("LC_ALL", "C");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut complaint = String::new();
        for _ in 0..ATTEMPTS_MAX {
            let mut perf = command.spawn()?;
            // perf starts `cat` when its counters are open.
            if echo(&mut perf).is_ok() {
                return Ok(Self { perf, event });
            }
            complaint = String::from_utf8_lossy(&perf.wait_with_output()?.stderr).into_owned();
        }
        bail!("perf cannot open {event}, which usually needs root: {}", complaint.replace('\n', " "))
    }

    pub(crate) fn finish(self) -> Result<u64> {
        let report = String::from_utf8(self.perf.wait_with_output()?.stderr)?;
        count_in(&report, self.event).with_context(|| format!("perf reports no count: {report}"))
    }
}

fn echo(child: &mut Child) -> Result<()> {
    child.stdin.as_mut().context("the input is a pipe")?.write_all(b"\n")?;
    child.stdout.as_mut().context("the output is a pipe")?.read_exact(&mut [0])?;
    Ok(())
}

/// The tracepoints of system calls would fit any file system, but they slow all other system calls down.
fn tracepoint(folder: &Path) -> Result<&'static str> {
    match rustix::fs::statfs(folder)?.f_type as u32 {
        0xef53 => Ok("ext4:ext4_sync_file_enter"),
        0x5846_5342 => Ok("xfs:xfs_file_fsync"),
        0x9123_683e => Ok("btrfs:btrfs_sync_file"),
        _ => bail!("set TMPDIR to a directory on ext4, XFS or Btrfs"),
    }
}

fn count_in(report: &str, event: &str) -> Option<u64> {
    report.lines().find(|line| line.contains(event))?.split(',').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_count_is_not_zero() {
        assert_eq!(count_in("a warning\n7,,fs:sync,4661630,100.00,,\n", "fs:sync"), Some(7));
        assert_eq!(count_in("<not supported>,,fs:sync,0,100.00,,\n", "fs:sync"), None);
    }
}
