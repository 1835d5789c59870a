//! The parts of the memory that this process may use. The disk engine takes its own part in the same way.

use anyhow::bail;
use slipring_model::limits;
pub(crate) use slipring_storage::memory_of_process as bytes;

/// With less memory, the smallest buffers together could exceed it.
const BYTES_MIN: u64 = 192 << 20;
/// The memory for the process itself and for the buffers of the disk engine, before buckets in memory get their part.
const BUFFERS_BYTES: u64 = 256 << 20;

/// Refuses a start with too little memory. Otherwise the system would kill the node under load, and again after each start.
pub(crate) fn check(memory: Option<u64>) -> anyhow::Result<()> {
    if let Some(memory) = memory.filter(|memory| *memory < BYTES_MIN) {
        bail!(
            "this process may use {} MiB of memory, and a node needs at least {} MiB; raise the memory limit of its \
             container or service",
            memory >> 20,
            BYTES_MIN >> 20
        );
    }
    Ok(())
}

/// The default limit of buckets in memory.
pub(crate) fn bucket_share(memory: u64) -> u64 {
    (memory.saturating_sub(BUFFERS_BYTES) / 5 * 2).max(memory / 8)
}

/// The default for copies of hot records on disk.
pub(crate) fn disk_cache_share(memory: u64) -> u64 {
    memory / 16
}

/// The bytes that may wait for one peer.
pub(crate) fn peer_queue_bytes() -> usize {
    let share = bytes().and_then(|memory| usize::try_from(memory / 16).ok());
    share.unwrap_or(usize::MAX).min(limits::PEER_QUEUE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_needs_the_least_memory_if_that_is_known() {
        assert!(check(None).is_ok() && check(Some(BYTES_MIN)).is_ok());
        let refusal = check(Some(100 << 20)).expect_err("too little").to_string();
        assert!(refusal.contains("100 MiB") && refusal.contains("at least 192 MiB"), "{refusal}");
    }
}
