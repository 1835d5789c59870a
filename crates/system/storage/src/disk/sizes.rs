//! The sizes of the engine's buffers and files. They follow the memory of the process and the size of the disk.

const MIB: u64 = 1024 * 1024;
/// The bounds for a table in memory, and for a file of the store.
const TABLE_BYTES: (u64, u64) = (MIB, 64 * MIB);
/// The default reserve of a disk has room for so many files. One merge writes about twelve.
const FILES_IN_RESERVE: u64 = 16;
/// A table, and the cache of blocks, take the memory divided by this.
const MEMORY_SHARE: u64 = 32;
const BLOCKS_BYTES_MAX: u64 = 32 * MIB;
const CACHE_BYTES_MAX: u64 = 64 * MIB;
/// With less, a small store under load would be rewritten several times a second.
const SPARE_BYTES: u64 = 32 * MIB;

/// Sizes in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sizes {
    /// A table of this size is frozen. While the store is behind, two tables of twice this size may exist.
    pub(super) table: u64,
    /// The largest file that a merge should write.
    pub(super) file_max: u64,
    /// The log, and the levels above the last one, may have so many bytes however small the store is.
    pub(super) spare: u64,
    /// The store's cache of blocks.
    pub(super) blocks: u64,
    /// The default for the cache of hot records.
    pub(super) cache: u64,
}

impl Sizes {
    /// The sizes for so many bytes of memory, and for a disk with this default reserve.
    pub(super) fn of(memory: Option<u64>, reserve: Option<u64>) -> Self {
        let share = memory.unwrap_or(u64::MAX) / MEMORY_SHARE;
        let file_max = (reserve.unwrap_or(u64::MAX) / FILES_IN_RESERVE).clamp(TABLE_BYTES.0, TABLE_BYTES.1);
        Self {
            table: share.clamp(TABLE_BYTES.0, file_max),
            file_max,
            spare: SPARE_BYTES,
            blocks: share.min(BLOCKS_BYTES_MAX),
            cache: (2 * share).min(CACHE_BYTES_MAX),
        }
    }

    /// The most bytes that the log gets for one table. This limits the replay at a start.
    pub(super) fn log(&self) -> u64 {
        2 * self.table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_smaller_of_memory_and_disk() {
        let in_mib = |memory: Option<u64>, reserve: Option<u64>| {
            let sizes = Sizes::of(memory.map(|mib| mib * MIB), reserve.map(|mib| mib * MIB));
            [sizes.table, sizes.file_max, sizes.blocks, sizes.cache].map(|bytes| bytes / MIB)
        };
        assert_eq!(in_mib(None, None), [64, 64, 32, 64]);
        assert_eq!(in_mib(Some(2048), Some(1024)), [64, 64, 32, 64]);
        assert_eq!(in_mib(Some(256), Some(2048)), [8, 64, 8, 16]);
        assert_eq!(in_mib(Some(2048), Some(48)), [3, 3, 32, 64]);
        assert_eq!(in_mib(Some(0), Some(0)), [1, 1, 0, 0]);
    }
}
