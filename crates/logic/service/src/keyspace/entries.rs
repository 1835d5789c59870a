//! The keys that a keyspace has used. A command asks for its key several times in a row, and most transactions have one key.

use std::collections::HashMap;

use bytes::Bytes;
use foldhash::fast::FixedState;

use super::Entry;

/// The first keys are searched one by one.
const UNINDEXED_KEYS: usize = 2;
/// A transaction with more keys is usually a script, which has up to this many.
const SCRIPT_KEYS: usize = 14;

/// Entries in the order of their first use. Each keeps its number.
#[derive(Default)]
pub(super) struct Entries {
    pub(super) all: Vec<(Bytes, Entry)>,
    /// Only for lookups, so its order cannot show.
    numbers: HashMap<Bytes, usize, FixedState>,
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

    /// Removes the entry that was added last.
    pub(super) fn pop(&mut self) {
        if let Some((key, _)) = self.all.pop() {
            self.numbers.remove(&key);
            self.last = 0;
        }
    }

    /// Adds a key that is absent.
    pub(super) fn add(&mut self, key: &Bytes, entry: Entry) -> &mut Entry {
        self.last = self.all.len();
        match self.last {
            0 => self.all.reserve_exact(1),
            1..UNINDEXED_KEYS => {}
            _ => {
                if self.numbers.is_empty() {
                    self.all.reserve(SCRIPT_KEYS);
                    self.numbers.reserve(SCRIPT_KEYS);
                }
                self.numbers.insert(key.clone(), self.last);
            }
        }
        self.all.push((key.clone(), entry));
        &mut self.all.last_mut().expect("it was just added").1
    }
}
