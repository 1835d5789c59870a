//! The keys that a keyspace has used. A command asks for its key several times in a row, and most transactions have one key.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Entry;

/// The first keys are searched one by one.
const UNINDEXED_KEYS: usize = 4;

/// Entries in the order of their first use. Each keeps its number.
#[derive(Default)]
pub(super) struct Entries {
    pub(super) all: Vec<(Bytes, Entry)>,
    numbers: BTreeMap<Bytes, usize>,
    /// The number of the entry that was found or added last.
    pub(super) last: usize,
}

impl Entries {
    pub(super) fn get_mut(&mut self, key: &Bytes) -> Option<&mut Entry> {
        if self.all.get(self.last)?.0 != *key {
            self.last = self.number_of(key)?;
        }
        self.all.get_mut(self.last).map(|(_, entry)| entry)
    }

    pub(super) fn number_of(&self, key: &Bytes) -> Option<usize> {
        let unindexed = self.all.iter().take(UNINDEXED_KEYS).position(|(known, _)| known == key);
        unindexed.or_else(|| self.numbers.get(key).copied())
    }

    /// Adds a key that is absent.
    pub(super) fn add(&mut self, key: &Bytes, entry: Entry) -> &mut Entry {
        self.last = self.all.len();
        match self.last {
            0 => self.all.reserve_exact(1),
            1..UNINDEXED_KEYS => {}
            _ => _ = self.numbers.insert(key.clone(), self.last),
        }
        self.all.push((key.clone(), entry));
        &mut self.all.last_mut().expect("it was just added").1
    }
}
