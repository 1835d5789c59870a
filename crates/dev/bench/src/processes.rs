//! The processes of a measured system: their time on processors, their memory, and their end.

use std::collections::BTreeMap;
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

/// Up to three processes are quiet if they use less than this share of one processor during an interval.
const QUIET_SHARE: f64 = 0.2;
const QUIET_INTERVAL: Duration = Duration::from_millis(200);
/// The interval after a load. It is short, because it counts as a part of that load.
const BACKGROUND_INTERVAL: Duration = Duration::from_millis(10);
/// Work after writes can pause for less than this: a store waits for its disk, and Redis begins a rewrite up to 100 ms late.
const WRITES_INTERVAL: Duration = Duration::from_millis(110);
/// The longest wait for processes that are not quiet.
const QUIET_PATIENCE: Duration = Duration::from_secs(30);
/// The unit of the times in `/proc/PID/stat`.
const TICK_NS: u64 = 10_000_000;
/// The places of `utime` and `cutime` in that file, after the name of the process.
const OWN_TIME_FIELD: usize = 11;
const ENDED_CHILDREN_TIME_FIELD: usize = 13;

/// Processes that are killed when this is dropped.
#[derive(Default)]
pub(crate) struct Processes(Vec<Child>);

/// The time of each worker on processors so far, in nanoseconds.
pub(crate) struct Times(BTreeMap<Worker, u64>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Worker {
    Thread(u32),
    /// Redis rewrites its file in a child.
    ChildrenOf(u32),
}

impl Processes {
    pub(crate) fn add(&mut self, child: Child) {
        self.0.push(child);
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> {
        self.0.iter().map(Child::id)
    }

    /// Closes the input of each node, and waits until it has stopped.
    pub(crate) fn stop(&mut self) -> Result<()> {
        self.0.iter_mut().try_for_each(|child| Ok(child.wait().map(drop)?))
    }

    /// Closes the input of the last node, and waits until it has stopped. The other processes run on.
    pub(crate) fn stop_last(&mut self) -> Result<()> {
        Ok(self.0.pop().context("no process runs")?.wait().map(drop)?)
    }

    /// Kills all processes, as `kill -9` does.
    pub(crate) fn kill(&mut self) {
        for mut child in self.0.drain(..) {
            // The process may have ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// The scheduler's own account of each thread. The clock ticks in `/proc/PID/stat` are too coarse for short runs.
    pub(crate) fn times(&self) -> Result<Times> {
        let mut times = BTreeMap::new();
        for id in self.ids() {
            let threads = threads_of(id);
            if threads.is_empty() {
                bail!("a measured process ended, or this system has no /proc/PID/task/TID/schedstat");
            }
            times.extend(threads.into_iter().map(|(thread, time)| (Worker::Thread(thread), time)));
            times.insert(Worker::ChildrenOf(id), time_of_children(id));
        }
        Ok(Times(times))
    }

    /// The seconds of each process and its children on processors so far, in steps of 10 ms.
    ///
    /// Long loads need this account, because it keeps the time of threads that have ended.
    pub(crate) fn seconds(&self) -> Result<Vec<f64>> {
        let seconds = |id: u32| {
            let stat = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
            Ok((time_in(&stat, OWN_TIME_FIELD) + time_of_children(id)) as f64 / 1e9)
        };
        self.ids().map(seconds).collect()
    }

    /// Waits until the processes are almost idle, for a limited time.
    pub(crate) fn wait_until_quiet(&self) -> Result<()> {
        self.wait_for_quiet(QUIET_INTERVAL).map(drop)
    }

    /// The times at the end of the work that a load has begun, such as a compaction after writes.
    pub(crate) fn times_after_background(&self, has_written: bool) -> Result<Times> {
        self.wait_for_quiet(BACKGROUND_INTERVAL)?;
        if has_written { self.wait_for_quiet(WRITES_INTERVAL) } else { self.times() }
    }

    /// Returns the times before the first quiet interval.
    fn wait_for_quiet(&self, interval: Duration) -> Result<Times> {
        let (began, share) = (Instant::now(), QUIET_SHARE * self.0.len().div_ceil(3).max(1) as f64);
        while began.elapsed() < QUIET_PATIENCE {
            let before = self.times()?;
            std::thread::sleep(interval);
            if self.times()?.since(&before) < share * interval.as_secs_f64() {
                return Ok(before);
            }
        }
        self.times()
    }

    /// The memory in use.
    pub(crate) fn resident_bytes(&self) -> Result<f64> {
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
    pub(crate) fn since(&self, earlier: &Self) -> f64 {
        let spent = self
            .0
            .iter()
            .map(|(thread, time)| time.saturating_sub(earlier.0.get(thread).copied().unwrap_or_default()));
        spent.sum::<u64>() as f64 / 1e9
    }
}

/// One file of each thread of a process. Threads may end at any moment, and are left out then.
fn of_each_thread(process: u32, file: &str) -> impl Iterator<Item = (u32, String)> {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    threads.filter_map(move |thread| {
        Some((
            thread.file_name().to_str()?.parse().ok()?,
            std::fs::read_to_string(thread.path().join(file)).ok()?,
        ))
    })
}

/// The threads of a process, and their times.
fn threads_of(process: u32) -> Vec<(u32, u64)> {
    let time = |(thread, text): (u32, String)| Some((thread, text.split_whitespace().next()?.parse().ok()?));
    of_each_thread(process, "schedstat").filter_map(time).collect()
}

/// The sum of a user time in `/proc/PID/stat` and the system time after it, in nanoseconds.
fn time_in(stat: &str, field: usize) -> u64 {
    let times = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(field).take(2);
    times.flat_map(str::parse::<u64>).sum::<u64>() * TICK_NS
}

/// The time of all children of a process, also of those that have ended.
fn time_of_children(process: u32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let mut time = time_in(&stat, ENDED_CHILDREN_TIME_FIELD);
    for (_, children) in of_each_thread(process, "children") {
        let threads = children.split_whitespace().flat_map(str::parse).flat_map(threads_of);
        time += threads.map(|(_, time)| time).sum::<u64>();
    }
    time
}

/// The memory that one process uses.
pub(crate) fn resident_bytes(process: u32) -> Result<f64> {
    status_bytes(process, "VmRSS:")
}

/// The most memory that one process has used so far.
pub(crate) fn peak_bytes(process: u32) -> Result<f64> {
    status_bytes(process, "VmHWM:")
}

fn status_bytes(process: u32, field: &str) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kilobytes: f64 = line
        .with_context(|| format!("/proc/PID/status has no {field}"))?
        .trim_end_matches("kB")
        .trim()
        .parse()?;
    Ok(kilobytes * 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_after_the_name() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 90 0 0 0 100 20 3 4 20 0 1";
        assert_eq!(time_in(stat, OWN_TIME_FIELD), 1_200_000_000);
        assert_eq!(time_in(stat, ENDED_CHILDREN_TIME_FIELD), 70_000_000);
    }

    #[test]
    fn ended_threads_cost_no_negative_time() {
        let times =
            |threads: [(u32, u64); 2]| Times(threads.map(|(id, time)| (Worker::Thread(id), time)).into());
        let earlier = times([(1, 5_000_000_000), (2, 7_000_000_000)]);
        let later = times([(1, 6_000_000_000), (3, 500_000_000)]);
        assert!((later.since(&earlier) - 1.5).abs() < 1e-9);
    }
}
