//! The processes of a measured system: their CPU time, their writes, their memory, and their end.

use std::collections::BTreeMap;
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// Up to three processes are quiet if they use less than this share of one processor during an interval.
const QUIET_SHARE: f64 = 0.2;
const QUIET_INTERVAL: Duration = Duration::from_millis(200);
/// The time limit for a server to become ready, and the bounds of the pause between two attempts.
const READY_PATIENCE: Duration = Duration::from_secs(120);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(250);
/// The longest wait for processes that are not quiet.
const QUIET_PATIENCE: Duration = Duration::from_secs(30);
/// Three idle nodes use less than this share of a CPU. Paced background work uses more, at least over this interval.
const IDLE_SHARE: f64 = 0.06;
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The unit of the times in `/proc/PID/stat`.
const TICK_NS: u64 = 10_000_000;
/// The places of `utime` and `cutime` in that file, after the name of the process.
const OWN_TIME_FIELD: usize = 11;
const ENDED_CHILDREN_TIME_FIELD: usize = 13;

/// Processes that are killed when this is dropped.
#[derive(Default)]
pub(crate) struct Processes(Vec<Child>);

/// The time of each worker on processors so far, in nanoseconds.
pub(crate) struct Times {
    workers: BTreeMap<Worker, u64>,
    /// The time of each whole process, in steps of a tick. Only this includes the threads that have ended.
    coarse_seconds: Vec<f64>,
}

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

    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        self.ids().map(cpu_seconds).sum()
    }

    /// The bytes that the processes and their children have caused to be written to the disk, in whole pages.
    pub(crate) fn written_bytes(&self) -> Result<f64> {
        let mut bytes = 0.0;
        for id in self.ids() {
            // The account of a process includes a child only after that child has ended.
            bytes += children_of(id).into_iter().flat_map(written_bytes).sum::<f64>();
            bytes += written_bytes(id)?;
        }
        Ok(bytes)
    }

    /// Waits until the processes are almost idle, for a limited time.
    pub(crate) fn wait_until_quiet(&self) -> Result<()> {
        let began = Instant::now();
        let share = QUIET_SHARE * self.0.len().div_ceil(3) as f64;
        while began.elapsed() < QUIET_PATIENCE {
            let before = Times::of(self.ids())?;
            std::thread::sleep(QUIET_INTERVAL);
            if Times::of(self.ids())?.since(&before) < share * QUIET_INTERVAL.as_secs_f64() {
                break;
            }
        }
        Ok(())
    }

    /// Whether the processes do no background work for some seconds.
    pub(crate) fn are_idle(&self) -> Result<bool> {
        let before = Times::of(self.ids())?;
        std::thread::sleep(IDLE_INTERVAL);
        let share = IDLE_SHARE * self.0.len().div_ceil(3) as f64;
        Ok(Times::of(self.ids())?.since(&before) < share * IDLE_INTERVAL.as_secs_f64())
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
    /// The scheduler's own account of each thread. The ticks of [`cpu_seconds`] are too coarse for idle processes.
    pub(crate) fn of(processes: impl IntoIterator<Item = u32>) -> Result<Self> {
        let mut times = BTreeMap::new();
        let mut coarse_seconds = Vec::new();
        for id in processes {
            let threads = threads_of(id);
            ensure!(!threads.is_empty(), "process {id} has ended, or this system has no /proc/PID/schedstat");
            times.extend(threads.into_iter().map(|(thread, time)| (Worker::Thread(thread), time)));
            times.insert(Worker::ChildrenOf(id), time_of_children(id));
            coarse_seconds.push(cpu_seconds(id)?);
        }
        Ok(Self { workers: times, coarse_seconds })
    }

    /// The seconds since an earlier look at the same processes. If busy threads have ended since, it is as coarse as the ticks.
    pub(crate) fn since(&self, earlier: &Self) -> f64 {
        let mut exact_ns = 0;
        for (worker, time) in &self.workers {
            exact_ns += time.saturating_sub(earlier.workers.get(worker).copied().unwrap_or_default());
        }
        // The user time and the system time may each have been rounded down.
        let rounding = 2.0 * TICK_NS as f64 / 1e9;
        let pairs = self.coarse_seconds.iter().zip(&earlier.coarse_seconds);
        let at_least: f64 = pairs.map(|(now, before)| now - before - rounding).sum();
        at_least.max(exact_ns as f64 / 1e9)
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

fn children_of(process: u32) -> Vec<u32> {
    let lists: String = of_each_thread(process, "children").map(|(_, list)| list + " ").collect();
    lists.split_whitespace().flat_map(str::parse).collect()
}

/// The time of all children of a process, also of those that have ended.
fn time_of_children(process: u32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let running = children_of(process).into_iter().flat_map(threads_of).map(|(_, time)| time);
    time_in(&stat, ENDED_CHILDREN_TIME_FIELD) + running.sum::<u64>()
}

/// The CPU time of a process and its children so far, in steps of 10 ms. It includes threads that have ended.
fn cpu_seconds(process: u32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    Ok((time_in(&stat, OWN_TIME_FIELD) + time_of_children(process)) as f64 / 1e9)
}

/// The CPU time of this program and of the clients that it has run to their end. The running children are servers.
pub(crate) fn client_cpu_seconds() -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    Ok((time_in(&stat, OWN_TIME_FIELD) + time_in(&stat, ENDED_CHILDREN_TIME_FIELD)) as f64 / 1e9)
}

fn written_bytes(process: u32) -> Result<f64> {
    number_in(process, "io", "write_bytes:")
}

/// The memory that one process uses.
pub(crate) fn resident_bytes(process: u32) -> Result<f64> {
    Ok(number_in(process, "status", "VmRSS:")? * 1024.0)
}

/// The most memory that one process has used so far.
pub(crate) fn peak_bytes(process: u32) -> Result<f64> {
    Ok(number_in(process, "status", "VmHWM:")? * 1024.0)
}

fn number_in(process: u32, file: &str, field: &str) -> Result<f64> {
    let path = format!("/proc/{process}/{file}");
    let text = std::fs::read_to_string(&path).with_context(|| path.clone())?;
    let number = text.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
    Ok(number.with_context(|| format!("{path} has no {field}"))?.parse()?)
}

/// Repeats a step until it succeeds, for a limited time.
pub(crate) fn retry<T>(mut step: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        let result = step();
        if result.is_ok() || began.elapsed() > READY_PATIENCE {
            return result;
        }
        // Some waits are measured, so the pause stays a small share of the wait.
        std::thread::sleep((began.elapsed() / 50).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX));
    }
}

/// Waits until `is_ready` succeeds and returns true.
pub(crate) fn wait_until(mut is_ready: impl FnMut() -> Result<bool>) -> Result<()> {
    retry(|| {
        ensure!(is_ready()?, "it is not ready after {READY_PATIENCE:?}");
        Ok(())
    })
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
    fn ended_threads_count_through_their_process() {
        let times = |threads: [(u32, u64); 2], seconds: f64| Times {
            workers: threads.map(|(id, time)| (Worker::Thread(id), time)).into(),
            coarse_seconds: vec![seconds],
        };
        let earlier = times([(1, 5_000_000_000), (2, 7_000_000_000)], 12.0);
        let threads = [(1, 6_000_000_000), (3, 500_000_000)];
        assert!((times(threads, 13.51).since(&earlier) - 1.5).abs() < 1e-9);
        assert!((times(threads, 15.5).since(&earlier) - 3.48).abs() < 1e-9);
    }
}
