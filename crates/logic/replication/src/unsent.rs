//! The records that one node has written and another cluster lacks. A note holds no value, so a later write replaces an earlier one.
//!
//! The notes are in memory and limited. A comparison of the trees covers those that are lost.
//!
//! Invariant: each write waits, is in a batch, or was lost after the begin of the last complete comparison.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use slipring_model::Moment;

/// The memory of a note besides its name.
const NOTE_BYTES: usize = 128;

/// The name of a record, and the time of its first write that was not sent.
pub type Note = (Bytes, Moment);

/// The notes for one bucket and one cluster.
#[derive(Debug, Default)]
pub struct Unsent {
    waiting: VecDeque<Note>,
    names: BTreeSet<Bytes>,
    batches: BTreeMap<u64, Vec<Note>>,
    last_batch: u64,
    bytes: usize,
    bytes_max: usize,
    /// Notes that no comparison has begun to cover, and those that the current one covers.
    lost: [Option<Lost>; 2],
}

#[derive(Clone, Copy, Debug)]
struct Lost {
    since: Moment,
    count: u64,
}

impl Unsent {
    /// Creates a list with room for `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Notes a write. Returns `false` if there is no room.
    pub fn add(&mut self, name: &Bytes, at: Moment) -> bool {
        if self.names.contains(name) {
            return true;
        } else if self.bytes + name.len() + NOTE_BYTES > self.bytes_max {
            self.lose(at, 1);
            return false;
        }
        self.bytes += name.len() + NOTE_BYTES;
        self.names.insert(name.clone());
        self.waiting.push_back((name.clone(), at));
        true
    }

    /// Notes that only a comparison can find some writes since a moment.
    pub fn lose(&mut self, since: Moment, count: u64) {
        self.lost[0] = both([self.lost[0], Some(Lost { since, count })]);
    }

    /// Begins a batch of the oldest notes. The caller reads their records afterwards.
    pub fn begin(&mut self, count: usize) -> Option<(u64, Vec<Note>)> {
        let notes: Vec<Note> = self.waiting.drain(..count.min(self.waiting.len())).collect();
        notes.first()?;
        notes.iter().for_each(|(name, _)| _ = self.names.remove(name));
        self.last_batch += 1;
        self.batches.insert(self.last_batch, notes.clone());
        Some((self.last_batch, notes))
    }

    /// Lets the notes of a batch wait again, except for the first `kept`.
    pub fn give_back(&mut self, batch: u64, kept: usize) {
        let Some(notes) = self.batches.get_mut(&batch) else { return };
        for (name, at) in notes.drain(kept.min(notes.len())..).rev() {
            // The record may wait twice, so that the older time counts.
            self.names.insert(name.clone());
            self.waiting.push_front((name, at));
        }
    }

    /// Ends a batch, of which the other cluster could not store `failed` records.
    pub fn end(&mut self, batch: u64, failed: u64) {
        let notes = self.batches.remove(&batch).unwrap_or_default();
        self.bytes -= notes.iter().map(|(name, _)| name.len() + NOTE_BYTES).sum::<usize>();
        if let Some(since) = notes.iter().map(|(_, at)| *at).min().filter(|_| failed > 0) {
            self.lose(since, failed);
        }
        if self.bytes == 0 {
            self.waiting = VecDeque::new();
        }
    }

    /// Whether only a comparison can find some writes.
    #[must_use]
    pub fn has_lost(&self) -> bool {
        both(self.lost).is_some()
    }

    /// Notes the begin of a comparison of all records.
    pub fn begin_comparison(&mut self) {
        self.lost = [None, both(self.lost)];
    }

    /// Notes that the last comparison is complete.
    pub fn end_comparison(&mut self) {
        self.lost[1] = None;
    }

    /// The number of writes that the other cluster may lack, and the time of the oldest.
    #[must_use]
    pub fn lag(&self) -> (u64, Option<Moment>) {
        let (lost, sent) = (both(self.lost), self.batches.values().flatten());
        let count = (self.waiting.len() + sent.clone().count()) as u64 + lost.map_or(0, |lost| lost.count);
        let times = self.waiting.iter().take(1).chain(sent).map(|(_, at)| *at);
        (count, times.chain(lost.map(|lost| lost.since)).min())
    }
}

fn both(lost: [Option<Lost>; 2]) -> Option<Lost> {
    let sum =
        |one: Lost, other: Lost| Lost { since: one.since.min(other.since), count: one.count + other.count };
    lost.into_iter().flatten().reduce(sum)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ROOM: usize = 4 * (NOTE_BYTES + 1);

    proptest! {
        /// The model has a version of each record here and there.
        #[test]
        fn lag_is_over_only_when_all_writes_have_arrived(steps in proptest::collection::vec((0..7_u8, 0..6_u8), 0..60)) {
            let (mut unsent, mut here, mut there) = (Unsent::new(ROOM), [0; 6], [0; 6]);
            let (mut batches, mut compared) = (Vec::new(), None);
            for (now, (step, key)) in (1..).zip(steps) {
                let at = usize::from(key);
                match step {
                    0 | 1 => {
                        here[at] = now;
                        unsent.add(&vec![key].into(), Moment(now));
                    }
                    2 => batches.extend(unsent.begin(2).map(|(batch, notes)| (batch, notes, here))),
                    3 | 4 if !batches.is_empty() => {
                        let (batch, notes, read) = batches.remove(at % batches.len());
                        let (kept, failed) = if step == 3 { (at % 3, 0) } else { (2, 1) };
                        for (name, _) in notes.iter().take(kept).skip(failed) {
                            let at = usize::from(name[0]);
                            there[at] = read[at].max(there[at]);
                        }
                        unsent.give_back(batch, kept);
                        unsent.end(batch, failed as u64);
                    }
                    5 => {
                        unsent.begin_comparison();
                        compared = Some(here);
                    }
                    _ => if let Some(read) = compared.take() {
                        there = std::array::from_fn(|at| read[at].max(there[at]));
                        unsent.end_comparison();
                    },
                }
                prop_assert!(unsent.bytes <= ROOM);
                prop_assert!(unsent.lag().1.is_some() || here == there);
            }
        }
    }
}
