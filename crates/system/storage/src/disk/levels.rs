//! The tables of the store by level, and the strategies that choose their next merge.
//!
//! The first level has the tables as they came from memory. Each other level is one sorted run, and the last one has most
//! records. Only the levels next to the last one are in use; the highest of them is the top.
//!
//! The library takes no strategy but its own. So each strategy here is its leveled one, with numbers that force a choice.
//! Source: dynamic sizes of levels (Dong et al., CIDR 2017).

use fjall::{AbstractTree, AnyTree};
use lsm_tree::compaction::Leveled;
use lsm_tree::{CompressionType, Table};

use super::sizes::Sizes;

pub(super) const LAST: u8 = 6;
/// A level is about so many times as large as the one above it.
const GROWTH: u64 = 10;
/// A level with this growth is never too large.
const ANY_GROWTH: f32 = 1e9;
/// The first level is merged at so many tables, and the top has room for so many files.
const FIRST_TABLES: u8 = 4;
/// A store of fewer files merges its first level at two tables. Otherwise these tables could be larger than all others.
const SMALL_FILES: u64 = 8;
/// With little memory, files grow with the store once it has so many.
const FILES: u64 = 1024;
/// The library overlooks all tables behind one that is fifty times as large as the files that it writes.
const LARGEST_SHARE: u64 = 40;
/// The levels above the last one may have so many tenths of its size, and the log so many. With the result of one merge, a
/// store then takes about three times the bytes of its keys and values.
const UPPER_TENTHS: u64 = 4;
const LOG_TENTHS: u64 = 3;
/// The library ends a block of records at this size.
pub(super) const BLOCK_BYTES: u64 = 4096;
/// A store has at least so many files, so that a merge needs the room of only a part of it. The files of the last level are
/// smaller, because a merge also rewrites the two that stick out of its range.
const PARTS: u64 = 8;
const LAST_PARTS: u64 = 32;

/// Tables with ascending keys.
pub(super) type Run = Vec<Table>;

/// The tables at one moment. Their files stay while this exists.
pub(super) struct Levels {
    /// The runs of each level, the newest first.
    runs: Vec<Vec<Run>>,
    sizes: Sizes,
}

impl Levels {
    pub(super) fn of(tree: &AnyTree, sizes: Sizes) -> Self {
        let version = tree.current_version();
        let runs =
            version.iter_levels().map(|level| level.iter().map(|run| run.to_vec()).collect()).collect();
        Self { runs, sizes }
    }

    /// The runs of one level.
    pub(super) fn level(&self, level: u8) -> &[Run] {
        self.runs.get(usize::from(level)).map_or(&[], Vec::as_slice)
    }

    /// The runs of all levels before `end`, the newest first.
    pub(super) fn above(&self, end: u8) -> impl Iterator<Item = &Run> {
        self.runs.iter().take(end.into()).flatten()
    }

    pub(super) fn bytes(&self, level: u8) -> u64 {
        self.level(level).iter().flatten().map(|table| table.metadata.file_size).sum()
    }

    /// About the bytes that the last level would have without compression, as the log and the top have none.
    fn stored_bytes(&self) -> u64 {
        self.level(LAST).iter().flatten().map(uncompressed_bytes).sum()
    }

    fn top(&self) -> u8 {
        (1..LAST).find(|level| !self.level(*level).is_empty()).unwrap_or(LAST)
    }

    /// The bytes that a merge of the first level may write.
    pub(super) fn first_merge_bytes(&self) -> u64 {
        let is_joined = self.top() < LAST || self.bytes(LAST) <= self.top_bytes_max();
        self.bytes(0) + if is_joined { self.bytes(self.top()) } else { 0 }
    }

    /// The size of new files with so many bytes of records, if their keys are like the stored ones.
    pub(super) fn with_indexes(&self, bytes: u64) -> u64 {
        let tables = || self.above(LAST + 1).flatten();
        let records = tables().map(uncompressed_bytes).sum::<u64>().max(self.sizes.table);
        let percent = 100 * tables().map(index_bytes).sum::<u64>() / records.max(1);
        bytes + bytes / 100 * percent
    }

    /// Whether the first level has enough tables for a merge.
    pub(super) fn is_first_due(&self) -> bool {
        self.level(0).len() >= FIRST_TABLES.into()
    }

    /// Whether the levels above the last one are too large for it.
    pub(super) fn is_top_heavy(&self) -> bool {
        let upper: u64 = (0..LAST).map(|level| self.bytes(level)).sum();
        // Their merge needs their room twice, so they get half of the room that compression has saved.
        let (stored, last) = (self.stored_bytes(), self.bytes(LAST));
        upper > (stored / 10 * UPPER_TENTHS + (stored - last) / 2).max(self.sizes.spare)
    }

    /// Whether tables can sink into the last level. Without a table there, a single run of the first level would only move down.
    /// So one stays then, and their merge cuts that run into small files.
    pub(super) fn can_sink(&self) -> bool {
        self.level(LAST - 1).iter().flatten().count() > usize::from(self.level(0).len() < 2)
    }

    /// The store takes over a table with so many bytes in the log, even if most were overwritten.
    pub(super) fn log_bytes(&self) -> u64 {
        (self.stored_bytes() / 10 * LOG_TENTHS).max(self.sizes.spare).min(self.sizes.log())
    }

    /// A whole level that should move down, and its new place: it closes a gap, or it begins a new top.
    pub(super) fn due_move(&self) -> Option<(u8, u8)> {
        let top = self.top();
        if let Some(gap) = (top + 1..=LAST).find(|level| self.level(*level).is_empty()) {
            return Some((gap - 1, gap));
        }
        let above_last_max = match LAST - top {
            0 => u64::MAX,
            1 => 2 * self.top_bytes_max(),
            levels => self.top_bytes_max() * GROWTH.pow(u32::from(levels) - 1),
        };
        // A merge into the top does not compress, so it could multiply the size of compressed tables.
        let is_outgrown =
            self.bytes(LAST) / GROWTH > above_last_max || self.level(top).iter().flatten().any(is_compressed);
        // One level stays free for `purge.rs`. Several runs must never move together: they would count as one.
        (is_outgrown && top > 2 && self.level(0).len() == 1).then(|| (0, top - 1))
    }

    /// Merges tables of the level that exceeds its size most. The level above the last one has a tenth of its size.
    pub(super) fn usual(&self) -> Leveled {
        let steps = (LAST - self.top()).saturating_sub(1);
        let span = (self.bytes(LAST) / GROWTH) as f32 / self.top_bytes_max() as f32;
        let mut growths = vec![span.max(1.0).powf(1.0 / f32::from(steps.max(1))); steps.into()];
        growths.push(ANY_GROWTH);
        let is_small =
            (0..=LAST).map(|level| self.bytes(level)).sum::<u64>() < SMALL_FILES * self.file_bytes();
        let tables = if is_small { 2 } else { FIRST_TABLES };
        leveled(tables, self.top_bytes_max() / u64::from(tables)).with_level_ratio_policy(growths)
    }

    /// Merges the first level at any size.
    pub(super) fn first(&self) -> Leveled {
        // With files of this size, the top exceeds its size less than the first level does.
        let top = if self.top() < LAST { self.bytes(self.top()) } else { 0 };
        let least = top / self.level(0).len().max(1) as u64;
        leveled(1, self.file_bytes().max(least + least / 16)).with_level_ratio_policy(vec![ANY_GROWTH])
    }

    /// Whether the top is so large that its files may soon have to sink.
    pub(super) fn is_top_filling(&self) -> bool {
        self.top() < LAST && self.bytes(self.top()) > self.top_bytes_max() / 2
    }

    /// As [`Self::first`], but cuts the top into about as many files as the first level has.
    pub(super) fn first_into_small_files(&self) -> Leveled {
        let bytes = self.bytes(self.top()) / self.level(0).len().max(1) as u64;
        leveled(1, bytes + bytes / 16 + 1).with_level_ratio_policy(vec![ANY_GROWTH])
    }

    /// Merges a few tables of the lowest level above the last one. Every level is too large, and the lowest one wins the tie.
    pub(super) fn lowest(&self) -> Leveled {
        leveled(0, self.last_file_bytes())
    }

    fn top_bytes_max(&self) -> u64 {
        u64::from(FIRST_TABLES) * self.file_bytes()
    }

    /// The size for new files of the last level.
    pub(super) fn last_file_bytes(&self) -> u64 {
        self.part_bytes(LAST_PARTS)
    }

    fn file_bytes(&self) -> u64 {
        self.part_bytes(PARTS)
    }

    /// The size of a file, if the store has at least so many.
    fn part_bytes(&self, parts: u64) -> u64 {
        let largest = self.above(LAST + 1).flatten().map(|table| table.metadata.file_size).max().unwrap_or(0);
        let usual = (self.bytes(LAST) / FILES).clamp(self.sizes.table, self.sizes.file_max);
        // The library counts only the records of a file, but the reserve must also hold its indexes.
        let usual = usual * usual / self.with_indexes(usual).max(1);
        usual.min(self.bytes(LAST).max(2 * self.sizes.spare) / parts).max(largest / LARGEST_SHARE)
    }
}

fn uncompressed_bytes(table: &Table) -> u64 {
    table.metadata.file_size.max(table.metadata.data_block_count * BLOCK_BYTES)
}

/// The indexes and filters of a table, which its `file_size` leaves out. With long keys they are larger than its records.
pub(super) fn index_bytes(table: &Table) -> u64 {
    table.regions.metadata.offset().0.saturating_sub(table.metadata.file_size)
}

pub(super) fn is_compressed(table: &Table) -> bool {
    table.metadata.data_block_compression != CompressionType::None
}

fn leveled(first_tables: u8, file_bytes: u64) -> Leveled {
    Leveled::default().with_l0_threshold(first_tables).with_table_target_size(file_bytes)
}
