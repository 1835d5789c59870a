//! The shares of the machine's memory that a node takes if the process is its own. The disk engine takes its part in the same way.

use slipring_model::limits;
pub(crate) use slipring_storage::memory_of_process as bytes;

/// With less memory, a node is killed under a heavy load. A limit of 256 MB is just above it.
pub const MEMORY_BYTES_MIN: u64 = 240 << 20;
/// The bytes that a node with little memory takes under load, besides its clients and its waiting threads.
pub const LOADED_BYTES: u64 = 192 << 20;
/// The memory for the process itself and for the buffers of the disk engine, before buckets in memory get their part.
const BUFFERS_BYTES: u64 = 256 << 20;

/// The default limit of buckets in memory.
pub(crate) fn bucket_share(memory: u64) -> u64 {
    (memory.saturating_sub(BUFFERS_BYTES) / 5 * 2).max(memory / 8)
}

/// The default limit of clients. A write is copied on its way, so it takes about three times the memory that counts.
pub(crate) fn clients_share(memory: u64) -> u64 {
    let memory = memory.max(MEMORY_BYTES_MIN);
    (memory / 4).min((memory - LOADED_BYTES) / 3)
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
    fn clients_get_a_quarter_unless_memory_is_small() {
        let shares = [0, 240, 384, 768, 4096].map(|mib| clients_share(mib << 20) >> 20);
        assert_eq!(shares, [16, 16, 64, 192, 1024]);
    }
}
