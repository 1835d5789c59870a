//! The processes of a measured system: their time on processors, their memory, and their end.

use std::collections::BTreeMap;
use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// Processes are quiet if they use less than this share of one processor during an interval.
const QUIET_SHARE: f64 = 0.1;
const QUIET_INTERVAL: Duration = Duration::from_millis(200);
/// The most intervals until a measurement begins on processes that are not quiet.
const QUIET_LOOKS_MAX: usize = 150;

/// Processes that are killed when this is dropped.
#[derive(Default)]
pub(super) struct Processes(Vec<Child>);

/// The time of each thread on processors so far, in nanoseconds.
pub(super) struct Times(BTreeMap<u32, u64>);

impl Processes {
    pub(super) fn add(&mut self, child: Child) {
        self.0.push(child);
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u32> {
        self.0.iter().map(Child::id)
    }

    /// Closes the input of each node, and waits until it has stopped.
    pub(super) fn stop(&mut self) -> Result<()> {
        self.0.iter_mut().try_for_each(|child| Ok(child.wait().map(drop)?))
    }

    /// Kills all processes, as `kill -9` does.
    pub(super) fn kill(&mut self) {
        for mut child in self.0.drain(..) {
            // The process may have ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// The scheduler's own account of each thread. The clock ticks in `/proc/PID/stat` are too coarse for short runs.
    pub(super) fn times(&self) -> Result<Times> {
        let mut times = BTreeMap::new();
        for id in self.ids() {
            let before = times.len();
            add_times(id, &mut times);
            if times.len() == before {
                bail!("a measured process ended, or this system has no /proc/PID/task/TID/schedstat");
            }
        }
        Ok(Times(times))
    }

    /// Waits until the processes are almost idle, for a limited time.
    pub(super) fn wait_until_quiet(&self) -> Result<()> {
        for _ in 0..QUIET_LOOKS_MAX {
            let before = self.times()?;
            std::thread::sleep(QUIET_INTERVAL);
            if self.times()?.since(&before) < QUIET_SHARE * QUIET_INTERVAL.as_secs_f64() {
                break;
            }
        }
        Ok(())
    }

    /// The memory in use.
    pub(super) fn resident_bytes(&self) -> Result<f64> {
        self.ids().map(resident_bytes).sum()
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Times {
    /// The seconds since an earlier look. A thread that has ended since counts as idle, so no time is negative.
    pub(super) fn since(&self, earlier: &Self) -> f64 {
        let spent = self
            .0
            .iter()
            .map(|(thread, time)| time.saturating_sub(earlier.0.get(thread).copied().unwrap_or_default()));
        spent.sum::<u64>() as f64 / 1e9
    }
}

/// Adds the threads of a process and of its children. Redis rewrites its file in a child. Threads and children may end
/// at any moment, and are left out then.
fn add_times(process: u32, times: &mut BTreeMap<u32, u64>) {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{process}/task")) else { return };
    for thread in threads.flatten() {
        let read = |file: &str| std::fs::read_to_string(thread.path().join(file)).unwrap_or_default();
        let id = thread.file_name().to_string_lossy().parse();
        let time = read("schedstat").split_whitespace().next().and_then(|time| time.parse().ok());
        if let (Ok(id), Some(time)) = (id, time) {
            times.insert(id, time);
        }
        for child in read("children").split_whitespace().flat_map(str::parse) {
            add_times(child, times);
        }
    }
}

fn resident_bytes(process: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes: f64 =
        line.context("/proc/PID/status has no VmRSS")?.trim_end_matches("kB").trim().parse()?;
    Ok(kilobytes * 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_threads_cost_no_negative_time() {
        let earlier = Times(BTreeMap::from([(1, 5_000_000_000), (2, 7_000_000_000)]));
        let later = Times(BTreeMap::from([(1, 6_000_000_000), (3, 500_000_000)]));
        assert!((later.since(&earlier) - 1.5).abs() < 1e-9);
    }
}
