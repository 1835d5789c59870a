//! A replica of a bucket that is being converted: the names of its changed records, and whether it is sealed.
//!
//! Invariant: each record that is stored during a run is in one numbered batch, by its name or by its slot.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{BucketId, Error, Position};
use slipring_ring::Layout;
use slipring_storage::Write;

/// The memory for the names in one set.
const NAMES_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The memory of a name besides its bytes.
const NAME_OVERHEAD_BYTES: usize = 64;

/// Changed records, in bounded memory.
#[derive(Clone, Debug, Default)]
pub struct DirtySet {
    /// The slots in which any record may have changed.
    pub slots: BTreeSet<u16>,
    names: BTreeSet<(Position, Bytes)>,
    bytes: usize,
}

impl DirtySet {
    /// Adds a record. Its slot takes its place if the set is full.
    pub fn add(&mut self, position: Position, name: Bytes) {
        let slot = position.slot().0;
        if self.slots.contains(&slot) {
            return;
        }
        let bytes = self.bytes + name.len() + NAME_OVERHEAD_BYTES;
        let record = (position, name);
        if bytes > NAMES_BYTES_MAX {
            self.slots.extend((!self.names.contains(&record)).then_some(slot));
        } else if self.names.insert(record) {
            self.bytes = bytes;
        }
    }

    /// Takes the names, in the order of their positions.
    pub fn take_names(&mut self) -> Vec<Bytes> {
        self.bytes = 0;
        std::mem::take(&mut self.names).into_iter().map(|(_, name)| name).collect()
    }

    /// The number of names.
    #[must_use]
    pub fn name_count(&self) -> usize {
        self.names.len()
    }
}

/// The part of one replica in the conversion of its bucket.
#[derive(Default)]
pub struct Capture {
    is_active: AtomicBool,
    is_sealed: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    run: Option<u64>,
    open: DirtySet,
    /// The last batch stays until the driver asks for the next one, because an answer may be lost.
    batch: DirtySet,
    batch_number: u64,
}

impl Capture {
    /// Follows a layout, before requests use it.
    pub fn follow(&self, layout: &Layout, bucket: BucketId) {
        let run = layout.conversions().of_source(bucket).map(|conversion| conversion.run);
        let is_sealed = run.is_some() && layout.conversion_fence().is_some_and(|fence| fence.is_sealed);
        self.is_sealed.store(is_sealed, Ordering::SeqCst);
        let state = &mut *self.state.lock();
        if state.run != run {
            *state = State { run, ..State::default() };
            self.is_active.store(run.is_some(), Ordering::SeqCst);
        }
    }

    /// The records that have changed since the batch before this one. Batches count from 1. `None` for a late question.
    pub fn batch(&self, run: u64, number: u64) -> Option<DirtySet> {
        let state = &mut *self.state.lock();
        if state.run != Some(run) {
            return None;
        }
        if number == state.batch_number + 1 {
            state.batch = std::mem::take(&mut state.open);
            state.batch_number = number;
        }
        (number == state.batch_number).then(|| state.batch.clone())
    }

    /// Checks that a request may still run.
    ///
    /// # Errors
    /// `Unavailable`: the last copy would miss its changes.
    #[inline]
    pub fn check_unsealed(&self) -> Result<(), Error> {
        if self.is_sealed.load(Ordering::SeqCst) { Err(switching()) } else { Ok(()) }
    }

    /// Notes records after their write, under the locks of their partitions.
    #[inline]
    pub(in crate::bucket) fn note(&self, writes: &[Write<'_>], count: usize) {
        if self.is_active.load(Ordering::Relaxed) {
            self.add(writes, count);
        }
    }

    #[cold]
    fn add(&self, writes: &[Write<'_>], count: usize) {
        let open = &mut self.state.lock().open;
        for Write { at, .. } in writes.iter().take(count) {
            open.add(at.position, Bytes::copy_from_slice(at.key));
        }
    }
}

/// The error for a request that meets a fence.
#[cold]
#[must_use]
pub fn switching() -> Error {
    Error::unavailable(
        "the bucket is being converted, swapped, renamed or rewound; nothing was done: try again",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_set_keeps_the_slots_of_further_names() {
        let names: Vec<Bytes> = (0..3_000).map(|number| format!("{number:4000}").into()).collect();
        let mut dirty = DirtySet::default();
        for name in &names {
            dirty.add(Position::of(name), name.clone());
        }
        let kept = BTreeSet::from_iter(dirty.take_names());
        assert!(kept.len() * 4_000 <= NAMES_BYTES_MAX);
        assert!(
            names
                .iter()
                .all(|name| kept.contains(name) || dirty.slots.contains(&Position::of(name).slot().0))
        );
    }
}
