//! The CPU time and the memory of this process, as Linux reports them. Other systems give `None`.

use std::time::Duration;

const TICK_MS: u64 = 10;

/// The CPU time of all threads since the start of the process.
#[derive(Clone, Copy, Debug)]
pub struct CpuTime {
    /// The time in the program.
    pub user: Duration,
    /// The time in the kernel.
    pub system: Duration,
}

/// Reads the CPU time of the process.
#[must_use]
pub fn cpu_time() -> Option<CpuTime> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name of the program may contain spaces, so the fields are counted after it.
    let mut fields = stat.rsplit(')').next()?.split_ascii_whitespace().skip(11);
    let mut next = || Some(Duration::from_millis(fields.next()?.parse::<u64>().ok()? * TICK_MS));
    Some(CpuTime { user: next()?, system: next()? })
}

/// Reads the resident memory of the process.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    // Unlike `statm`, this file does not depend on the page size.
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.split_ascii_whitespace().next()?.parse::<u64>().ok()? * 1024)
}
