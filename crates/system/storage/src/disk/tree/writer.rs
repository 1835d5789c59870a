//! Changes of the tree's tables: flushes, and the steps of compactions and purges.
//!
//! Each change borrows disk space, writes new tables, commits a version, and then publishes it to readers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lsm_tree::CompressionType;
use parking_lot::MutexGuard;
use slipring_model::{Backoff, planted};

use super::{Tree, View};
use crate::Error;
use crate::disk::compaction::{Compactions, headroom, step_bytes};
use crate::disk::memtable::{ALL_POSITIONS, Memtable};
use crate::disk::purge::Purge;
use crate::disk::record::{SUM_BYTES, record_key};
use crate::disk::sealed::Sealer;
use crate::disk::sstable::{Sstable, TableFolder};
use crate::disk::store::Store;
use crate::disk::version::Version;

/// The WAL may grow by this many memtables during a step.
const WAL_MEMTABLES: u64 = 2;
/// After a change, the writer waits briefly for the readers of the previous view, so that its files can be removed.
const READER_BACKOFF: Backoff = Backoff::new(Duration::from_micros(100), Duration::from_millis(8));
const READER_WAITS: u32 = 8;

pub(super) struct WriterState {
    /// Earlier views that readers still use. The writer drops them last, because freeing a memtable or a file takes long.
    retired: Vec<Arc<View>>,
    store: Store,
    compactions: Compactions,
    has_spill_failed: bool,
}

/// The exclusive right to change the tables.
pub(in crate::disk) struct TreeWriter<'t> {
    tree: &'t Tree,
    state: MutexGuard<'t, WriterState>,
}

impl WriterState {
    pub(super) fn new(store: Store) -> Self {
        Self { retired: Vec::new(), store, compactions: Compactions::default(), has_spill_failed: false }
    }
}

impl<'t> TreeWriter<'t> {
    pub(super) fn new(tree: &'t Tree) -> Self {
        Self { tree, state: tree.writer.lock() }
    }

    /// Freezes the active memtable, and begins an empty one. No insert may run meanwhile.
    pub(in crate::disk) fn freeze(&mut self) -> Result<(), Error> {
        if self.tree.view.load().frozen.is_some() {
            return Err(Error::Stopped("an earlier memtable could not be flushed".to_owned()));
        }
        self.tree.is_flush_requested.store(false, Ordering::Relaxed);
        self.publish(|view| view.frozen = Some(std::mem::take(&mut view.active)));
        *self.tree.throttled_since.lock() = None;
        Ok(())
    }

    /// Stores the frozen memtable and `marker` atomically. Returns `false`, and stores nothing, if `is_over` has stopped it.
    pub(in crate::disk) fn flush(&mut self, marker: &[u8], is_over: &AtomicBool) -> Result<bool, Error> {
        let frozen = self.tree.view.load().frozen.clone().expect("a flush follows a freeze");
        let is_flushed = self.add_run(&frozen, marker, is_over)?;
        if is_flushed {
            self.publish(|view| view.frozen = None);
            self.await_readers();
        }
        Ok(is_flushed)
    }

    /// Flushes the active memtable of a tree that has no other user yet. On a full disk, the records stay in memory.
    pub(super) fn spill(&mut self, marker: &mut dyn FnMut() -> Result<Vec<u8>, Error>) {
        if self.state.has_spill_failed {
            return;
        }
        let active = Arc::clone(&self.tree.view.load().active);
        match marker().and_then(|marker| self.add_run(&active, &marker, &AtomicBool::new(false))) {
            Ok(_) => self.replace_active(Arc::default()),
            Err(_) => self.state.has_spill_failed = true,
        }
    }

    pub(super) fn replace_active(&mut self, memtable: Arc<Memtable>) {
        self.publish(|view| view.active = memtable);
        self.release_retired();
    }

    /// Whether compactions must advance before the next flush.
    pub(in crate::disk) fn is_compaction_urgent(&self) -> bool {
        self.state.compactions.is_behind(&self.state.store.version)
    }

    /// Makes the next compaction steps merge all runs.
    pub(in crate::disk) fn plan_full_compaction(&mut self) {
        let state = &mut *self.state;
        state.compactions.plan_full(&state.store.version);
    }

    /// Runs one step of a compaction. Returns `false` if none is due, or none has room.
    pub(in crate::disk) fn compact(&mut self) -> Result<bool, Error> {
        let room = self.room();
        let table_bytes = self.table_bytes();
        self.change(step_bytes(&self.state.store.version.runs, table_bytes), |state| {
            state.compactions.step(&state.store.version, &state.store.tables, table_bytes, room)
        })
    }

    /// Examines the next table of a purge, and rewrites it if that is worthwhile. Returns `false` at the end of the pass.
    pub(in crate::disk) fn purge(&mut self, purge: &mut Purge) -> Result<bool, Error> {
        let Some(candidate) = purge.advance(&self.state.store.version) else { return Ok(false) };
        if purge.is_worthwhile(&candidate, self.room()) {
            self.tree.health.space.lend(candidate.table.disk_bytes());
            let rewritten = candidate.rewrite(&self.state.store.tables);
            let next =
                rewritten.map(|new| Some(self.state.store.version.with_replaced(candidate.table, new)));
            self.commit(next)?;
            purge.purged_tables += 1;
        }
        Ok(true)
    }

    /// Commits the version that `repair` returns, if any. It may have lost records, so the cache is emptied.
    pub(in crate::disk) fn repair(
        &mut self,
        repair: impl FnOnce(&Version, &TableFolder) -> lsm_tree::Result<Option<Version>>,
    ) -> Result<bool, Error> {
        let is_repaired = self.change(0, |state| repair(&state.store.version, &state.store.tables))?;
        let _gate = self.tree.cache_gate.write();
        self.tree.cache.clear();
        Ok(is_repaired)
    }

    /// Frees the memtables and the files that no reader uses any more.
    pub(in crate::disk) fn release_retired(&mut self) {
        self.state.retired.retain(|view| Arc::strong_count(view) > 1);
    }

    /// The bytes that a step may write.
    pub(in crate::disk) fn room(&self) -> u64 {
        self.tree.health.space.free().saturating_sub(WAL_MEMTABLES * self.tree.sizes.memtable_at(0))
    }

    /// Derives the limits of the memtable, the room that must stay free, and the due compactions from the current version.
    pub(super) fn update_limits(&mut self) {
        let table_bytes = self.table_bytes();
        let sizes = self.tree.sizes;
        let space = &self.tree.health.space;
        let state = &mut *self.state;
        let version = &state.store.version;
        state.compactions.plan(version, sizes);
        space.set_needed(headroom(&version.runs, table_bytes) + 2 * WAL_MEMTABLES * sizes.memtable_at(0));
        self.tree.memory_bytes_max.store(sizes.memtable_at(space.free()), Ordering::Relaxed);
        self.tree.replay_bytes_max.store(sizes.wal(version.base_bytes(), space.free()), Ordering::Relaxed);
    }

    fn table_bytes(&self) -> u64 {
        self.tree.sizes.table(self.state.store.version.base_bytes())
    }

    fn add_run(&mut self, memtable: &Memtable, marker: &[u8], is_over: &AtomicBool) -> Result<bool, Error> {
        let tree = self.tree;
        let table_bytes = self.table_bytes();
        self.change(memtable.flush_bytes(), |state| {
            let tables = write_tables(tree, memtable, &state.store.tables, table_bytes, is_over)?;
            Ok(tables.map(|tables| {
                let mut runs = state.store.version.runs.clone();
                runs.push(state.store.new_run(tables));
                Version { runs, flush_marker: marker.to_vec() }
            }))
        })
    }

    /// Commits the version that `write` returns. Meanwhile, `bytes` of new files do not count against the room for clients.
    fn change(
        &mut self,
        bytes: u64,
        write: impl FnOnce(&mut WriterState) -> lsm_tree::Result<Option<Version>>,
    ) -> Result<bool, Error> {
        self.tree.health.space.lend(bytes);
        let next = write(&mut self.state);
        self.commit(next)
    }

    /// Ends the loan of disk space. Returns whether there was a version to commit.
    fn commit(&mut self, next: lsm_tree::Result<Option<Version>>) -> Result<bool, Error> {
        let committed = match next {
            Ok(Some(next)) => self
                .state
                .store
                .commit(next)
                .map(|()| true)
                .inspect_err(|error| self.tree.health.note_damage(error)),
            Ok(None) => Ok(false),
            Err(error) => Err(self.tree.health.failure(&error)),
        };
        if committed == Ok(true) {
            let version = Arc::clone(&self.state.store.version);
            self.publish(|view| view.version = version);
            self.await_readers();
            self.update_limits();
        }
        self.tree.health.space.take_back();
        committed
    }

    fn publish(&mut self, change: impl FnOnce(&mut View)) {
        let mut view = View::clone(&self.tree.view.load());
        change(&mut view);
        let _gate = self.tree.cache_gate.write();
        self.state.retired.push(self.tree.view.swap(Arc::new(view)));
    }

    fn await_readers(&mut self) {
        for wait in 0..READER_WAITS {
            if self.state.retired.last().is_some_and(|view| Arc::strong_count(view) > 1) {
                std::thread::sleep(READER_BACKOFF.delay_after(wait));
            }
        }
        self.release_retired();
    }
}

/// Writes a memtable to new tables, and brings the cache up to date. Returns `None` if `is_over` has stopped it.
fn write_tables(
    tree: &Tree,
    memtable: &Memtable,
    folder: &TableFolder,
    table_bytes: u64,
    is_over: &AtomicBool,
) -> lsm_tree::Result<Option<Vec<Sstable>>> {
    let mut tables = Vec::new();
    let mut output = folder.create(CompressionType::None)?;
    let mut write = |key: &[u8], record: &[u8]| {
        if output.bytes >= table_bytes {
            let full = std::mem::replace(&mut output, folder.create(CompressionType::None)?);
            tables.extend(full.finish()?);
        }
        output.add(key, record)
    };
    let mut sealer = Sealer::new(tree.seal.as_deref());
    for bucket in memtable.buckets() {
        let mut next = Some(Vec::new());
        while let Some(after) = next {
            if is_over.load(Ordering::Relaxed) {
                return Ok(None);
            }
            let chunk = memtable.chunk(bucket, &ALL_POSITIONS, &after, usize::MAX);
            for (key, record) in chunk.records() {
                // Planted bug: the cache of the disk engine keeps a record that a later write has replaced.
                if !planted("ServeReplaced") {
                    tree.cache
                        .set(record_key(key).expect("a memtable has whole keys"), record.get(SUM_BYTES..));
                }
                sealer.add(key, record, &mut write)?;
            }
            next = chunk.continues_after;
        }
    }
    sealer.finish(&mut write)?;
    tables.extend(output.finish()?);
    Ok(Some(tables))
}
