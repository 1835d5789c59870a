//! Fits the allocator and the threads to the memory that this process may use.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use anyhow::bail;
use slipring_core::host::{LOADED_BYTES, MEMORY_BYTES_MIN};
pub(crate) use slipring_storage::memory_of_process as bytes;
use slipring_tasks::BLOCKED_MAX;

/// With less memory, the allocator uses no huge pages and returns freed memory at once. That is slower, and saves 60 MiB or more.
const BYTES_TO_SPARE: u64 = 1 << 30;
const SPARING: [(&str, &str); 3] =
    [("MIMALLOC_PAGE_FULL_RETAIN", "0"), ("MIMALLOC_ALLOW_THP", "0"), ("MIMALLOC_PURGE_DELAY", "0")];
/// The further bytes of memory that allow one more thread to wait for the disk. The allocator keeps pages for each thread.
const THREAD_BYTES: u64 = 3 << 20;

/// With little memory, makes the allocator spare it. Call this before anything is read.
///
/// The allocator reads its options only when a program begins, so this runs the same program again in this process.
pub(crate) fn spare_memory() {
    let Some(memory) = bytes() else { return };
    let unset: Vec<_> = SPARING.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()).collect();
    if memory < BYTES_TO_SPARE
        && !unset.is_empty()
        && let Ok(program) = std::env::current_exe()
    {
        // This returns only if it fails. The usual options then do.
        let _ = Command::new(program).args(std::env::args_os().skip(1)).envs(unset).exec();
    }
}

/// Refuses a start with too little memory. Otherwise the system would kill the node under load, and again after each start.
pub(crate) fn check(memory: Option<u64>) -> anyhow::Result<()> {
    if let Some(memory) = memory.filter(|memory| *memory < MEMORY_BYTES_MIN) {
        bail!(
            "this process may use {} MiB of memory, and a node needs at least {} MiB; raise the memory limit of its \
             container or service",
            memory >> 20,
            MEMORY_BYTES_MIN >> 20
        );
    }
    Ok(())
}

/// The number of threads that may wait for the disk before the node refuses writes.
pub(crate) fn blocked_threads() -> usize {
    let share =
        |memory: u64| usize::try_from((memory.max(MEMORY_BYTES_MIN) - LOADED_BYTES) / THREAD_BYTES).ok();
    bytes().and_then(share).unwrap_or(BLOCKED_MAX).min(BLOCKED_MAX)
}

/// The time after which an idle thread ends. Until then, the allocator keeps its pages, even if other threads have freed their content.
///
/// Idle threads take turns, so a few blocking calls in each second keep dozens of them alive for ever unless this is short.
pub(crate) fn idle_thread_time() -> Duration {
    let is_small = bytes().is_some_and(|memory| memory < BYTES_TO_SPARE);
    if is_small { Duration::from_millis(20) } else { Duration::from_secs(10) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_needs_the_least_memory_if_that_is_known() {
        assert!(check(None).is_ok() && check(Some(MEMORY_BYTES_MIN)).is_ok());
        let refusal = check(Some(100 << 20)).expect_err("too little").to_string();
        assert!(refusal.contains("100 MiB") && refusal.contains("at least 240 MiB"), "{refusal}");
    }
}
