//! Changes to several records of one bucket, applied together under the locks of their partitions.

use slipring_model::Position;

use super::live::{Counts, Difference};

/// The effect of one write on the summaries of its partition.
#[derive(Clone, Copy)]
pub(super) struct Effect {
    pub(super) was: Counts,
    pub(super) is: Counts,
}

/// The changes. One buffer contains all keys and records.
#[derive(Default)]
pub(super) struct Batch {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    effects: Vec<Effect>,
}

/// The place of one change in the buffer. Its key begins at the end of the previous change.
struct Entry {
    position: Position,
    key_end: usize,
    end: usize,
    is_kept: bool,
}

impl Batch {
    /// Replaces a record with another one. `None` removes it.
    pub(super) fn add_record(
        &mut self,
        position: Position,
        key: &[u8],
        difference: &Difference,
        record: Option<&[u8]>,
    ) {
        self.add(position, key, record, Effect { was: difference.was, is: difference.is });
    }

    /// Removes a record that has these counts.
    pub(super) fn remove(&mut self, position: Position, key: &[u8], was: Counts) {
        self.add(position, key, None, Effect { was, is: Counts::default() });
    }

    /// Replaces or removes a record, with any effect.
    pub(super) fn add(&mut self, position: Position, key: &[u8], record: Option<&[u8]>, effect: Effect) {
        self.bytes.extend_from_slice(key);
        let key_end = self.bytes.len();
        self.bytes.extend_from_slice(record.unwrap_or_default());
        self.entries.push(Entry { position, key_end, end: self.bytes.len(), is_kept: record.is_some() });
        self.effects.push(effect);
    }

    /// The effect of each change.
    pub(super) fn effects(&self) -> &[Effect] {
        &self.effects
    }

    /// Whether a record at this position changes.
    pub(super) fn has(&self, position: Position) -> bool {
        self.entries.iter().any(|entry| entry.position == position)
    }

    /// An empty batch with room for so many usual changes.
    pub(super) fn with_room_for(count: usize) -> Self {
        let (entries, effects) = (Vec::with_capacity(count), Vec::with_capacity(count));
        Self { bytes: Vec::with_capacity(count * 192), entries, effects }
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.entries.clear();
        self.effects.clear();
    }

    /// The bytes of all keys and records.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// All keys with their new records.
    pub(super) fn records(&self) -> impl Iterator<Item = (Position, &[u8], Option<&[u8]>)> {
        let starts = std::iter::once(0).chain(self.entries.iter().map(|entry| entry.end));
        self.entries.iter().zip(starts).map(|(entry, start)| {
            let key = self.bytes.get(start..entry.key_end).unwrap_or_default();
            let record = self.bytes.get(entry.key_end..entry.end).unwrap_or_default();
            (entry.position, key, entry.is_kept.then_some(record))
        })
    }
}
