//! The earliest times at which records need their leader, within a limit of memory.
//!
//! The times are stored inside values, so a leader learns them from its own entries, and from a search through the records.
//!
//! Invariant: each time that was noted before `known_before`, and was not taken or replaced, is still there.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// The memory of a deadline without its name.
const DEADLINE_BYTES: usize = 160;

/// One Unix millisecond for each name. Beyond a limit, the latest are dropped, and a later search finds them again.
pub struct Deadlines {
    times: BTreeMap<Bytes, u64>,
    soonest: BTreeSet<(u64, Bytes)>,
    /// The earliest time that was dropped for lack of room.
    known_before: u64,
    bytes: usize,
    names_max: usize,
    bytes_max: usize,
}

impl Deadlines {
    /// Keeps at most `names_max` names, in at most `bytes_max` of memory.
    #[must_use]
    pub fn new(names_max: usize, bytes_max: usize) -> Self {
        Self {
            times: BTreeMap::new(),
            soonest: BTreeSet::new(),
            known_before: u64::MAX,
            bytes: 0,
            names_max,
            bytes_max,
        }
    }

    /// Notes a time, unless the name has an earlier one.
    pub fn note(&mut self, name: &Bytes, at_ms: u64) {
        if self.times.get(name).is_some_and(|noted_ms| *noted_ms <= at_ms) {
            return;
        }
        self.remove(name);
        self.times.insert(name.clone(), at_ms);
        self.soonest.insert((at_ms, name.clone()));
        self.bytes += DEADLINE_BYTES + name.len();
        while (self.soonest.len() > self.names_max || self.bytes > self.bytes_max)
            && let Some((dropped_ms, dropped)) = self.soonest.last().cloned()
        {
            self.remove(&dropped);
            self.known_before = self.known_before.min(dropped_ms);
        }
    }

    /// Forgets the time of a name.
    pub fn remove(&mut self, name: &[u8]) {
        if let Some((name, at_ms)) = self.times.remove_entry(name) {
            self.bytes -= DEADLINE_BYTES + name.len();
            self.soonest.remove(&(at_ms, name));
        }
    }

    /// Removes the name with the earliest time, if that is not after `now_ms`.
    pub fn take_due(&mut self, now_ms: u64) -> Option<Bytes> {
        let name = self.soonest.first().filter(|(at_ms, _)| *at_ms <= now_ms)?.1.clone();
        self.remove(&name);
        Some(name)
    }

    /// There is no work before this time.
    #[must_use]
    pub fn next_due_ms(&self) -> u64 {
        self.soonest.first().map_or(u64::MAX, |(at_ms, _)| *at_ms).min(self.known_before)
    }

    /// Whether a stored deadline is due.
    #[must_use]
    pub fn is_behind(&self, now_ms: u64) -> bool {
        self.soonest.first().is_some_and(|(at_ms, _)| *at_ms <= now_ms)
    }

    /// Whether a dropped name may be due, and no noted name precedes it. The caller must then search all records.
    pub fn take_need_for_search(&mut self, now_ms: u64) -> bool {
        let is_needed = self.known_before <= now_ms && !self.is_behind(self.known_before);
        if is_needed {
            self.known_before = u64::MAX;
        }
        is_needed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_limited_and_dropped_times_ask_for_a_search() {
        let mut deadlines = Deadlines::new(usize::MAX, 2 * (DEADLINE_BYTES + 1));
        for (name, at_ms) in [("c", 30), ("a", 10), ("b", 25), ("b", 20), ("a", 15)] {
            deadlines.note(&name.into(), at_ms);
        }
        assert_eq!((deadlines.next_due_ms(), deadlines.take_due(9)), (10, None));
        assert!(!deadlines.take_need_for_search(99), "earlier names come first");
        assert_eq!([(); 3].map(|()| deadlines.take_due(20)), [Some("a".into()), Some("b".into()), None]);
        assert_eq!((deadlines.next_due_ms(), deadlines.bytes), (30, 0));
        assert_eq!([29, 30, 30].map(|now_ms| deadlines.take_need_for_search(now_ms)), [false, true, false]);
    }
}
