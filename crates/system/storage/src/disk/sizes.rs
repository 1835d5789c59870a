//! The sizes of the engine's buffers and files. They follow the memory of the process and the size of the disk.
//!
//! Invariant: memtables, block cache and record cache together take at most the engine's share of the memory.

const MIB: u64 = 1024 * 1024;
/// The number of parts into which the memory is divided. A memtable and the block cache get one each, up to [`BUFFER_BYTES_MAX`].
const MEMORY_PARTS: u64 = 32;
/// The engine's share of the memory.
const ENGINE_PARTS: u64 = 7;
/// While flushes are behind, the active and the frozen memtable may each have twice their size.
const MEMTABLES_MAX: u64 = 4;
const BUFFER_BYTES_MAX: u64 = 256 * MIB;
/// The record cache of a program that embeds the engine and sets no size.
const EMBEDDED_CACHE_BYTES_MAX: u64 = 64 * MIB;
/// The most bytes of the WAL for one memtable. This limits the replay after a crash.
const WAL_BYTES_MAX: u64 = 256 * MIB;

const FILE_BYTES_MAX: u64 = 64 * MIB;
/// The default reserve of a disk has room for this many files.
const FILES_IN_RESERVE: u64 = 16;
const ALLOWANCE_BYTES_MAX: u64 = 1024 * MIB;
/// Beyond the allowance, the upper runs and the WAL of one memtable may have these percentages of the base run. A store then
/// takes about three times the bytes of its keys and values.
const UPPER_RUNS_PERCENT: u64 = 40;
const WAL_PERCENT: u64 = 30;
/// A store has at least this many tables, so that a compaction needs the room of only a small part of it.
const TABLES_MIN: u64 = 32;
/// With little memory, tables grow with the store once it has this many.
const TABLES_USUAL: u64 = 1024;
/// A memtable that is larger than a file takes at most the free space divided by this.
const FREE_SPACE_SHARE: u64 = 32;

/// Sizes in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sizes {
    /// A memtable of this size is flushed.
    pub(super) memtable: u64,
    /// The largest file that the engine should write.
    pub(super) file_max: u64,
    /// The bytes of the disk that the WAL and overwritten records may take, however small the store is.
    pub(super) allowance: u64,
    pub(super) block_cache: u64,
    /// The record cache, until the owner sets its size.
    pub(super) cache: u64,
}

/// The bytes for copies of hot records in a process with `memory` bytes: the engine's share without its other buffers.
#[must_use]
pub fn record_cache_share(memory: u64) -> u64 {
    let part = memory / MEMORY_PARTS;
    ENGINE_PARTS * part - (MEMTABLES_MAX + 1) * part.min(BUFFER_BYTES_MAX)
}

impl Sizes {
    /// The sizes for `memory` bytes of memory, and for a disk with this default reserve.
    pub(super) fn of(memory: Option<u64>, reserve: Option<u64>) -> Self {
        let memory = memory.unwrap_or(MEMORY_PARTS * FILE_BYTES_MAX);
        let reserve = reserve.unwrap_or(u64::MAX);
        let buffer = (memory / MEMORY_PARTS).min(BUFFER_BYTES_MAX);
        let file_max = (reserve / FILES_IN_RESERVE).clamp(MIB, FILE_BYTES_MAX);
        let is_disk_small = file_max < FILE_BYTES_MAX;
        Self {
            memtable: buffer.clamp(MIB, if is_disk_small { file_max } else { BUFFER_BYTES_MAX }),
            file_max,
            allowance: reserve.clamp(8 * MIB, ALLOWANCE_BYTES_MAX),
            block_cache: buffer,
            cache: record_cache_share(memory).min(EMBEDDED_CACHE_BYTES_MAX),
        }
    }

    /// The size of a memtable when the disk has `free` bytes left. It shrinks as the disk fills, until its flush fits into the reserve.
    pub(super) fn memtable_at(&self, free: u64) -> u64 {
        self.memtable.min(self.file_max.max(free / FREE_SPACE_SHARE))
    }

    /// The bytes of the WAL at which a memtable is flushed, even if most writes were overwritten.
    pub(super) fn wal(&self, base_bytes: u64, free: u64) -> u64 {
        let by_disk = (base_bytes / 100 * WAL_PERCENT).max(self.allowance / 4);
        by_disk.min(2 * self.memtable_at(free)).min(WAL_BYTES_MAX)
    }

    /// The bytes of the runs above the base run at which all runs are compacted.
    pub(super) fn upper_runs(&self, base_bytes: u64) -> u64 {
        (base_bytes / 100 * UPPER_RUNS_PERCENT).max(self.allowance / 2)
    }

    /// The size of a new table. Its writer keeps the index in memory, and long keys make that as large as the records.
    pub(super) fn table(&self, base_bytes: u64) -> u64 {
        let by_memory = self.memtable.max(base_bytes / TABLES_USUAL);
        let by_reserve = if self.file_max < FILE_BYTES_MAX { self.file_max / 2 } else { FILE_BYTES_MAX };
        by_memory.min(by_reserve).min(base_bytes.max(self.allowance) / TABLES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_smaller_of_memory_and_disk() {
        let in_mib = |memory: u64, reserve: u64| {
            let sizes = Sizes::of(Some(memory * MIB), Some(reserve * MIB));
            [sizes.memtable, sizes.file_max, sizes.block_cache, sizes.allowance].map(|bytes| bytes / MIB)
        };
        assert_eq!(in_mib(24_576, 2048), [256, 64, 256, 1024]);
        assert_eq!(in_mib(2048, 1024), [64, 64, 64, 1024]);
        assert_eq!(in_mib(256, 2048), [8, 64, 8, 1024]);
        assert_eq!(in_mib(2048, 48), [3, 3, 64, 48]);
        assert_eq!(in_mib(0, 0), [1, 1, 0, 8]);
    }

    #[test]
    fn buffers_add_up_to_the_share_of_the_engine() {
        for memory in [256, 2048, 8192, 24_576].map(|mib| mib * MIB) {
            let sizes = Sizes::of(Some(memory), None);
            assert_eq!(4 * sizes.memtable + sizes.block_cache + record_cache_share(memory), memory / 32 * 7);
        }
    }

    #[test]
    fn memtable_shrinks_as_the_disk_fills() {
        let sizes = Sizes::of(Some(24_576 * MIB), None);
        assert_eq!([100_000, 4096, 100].map(|free| sizes.memtable_at(free * MIB) / MIB), [256, 128, 64]);
    }
}
