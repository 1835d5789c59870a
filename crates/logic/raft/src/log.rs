//! Entries, and the index of a log: the id, the totals and the size of each entry, without its bytes.
//!
//! Invariant: the index is never empty. Its first entry is the base: it is applied, and its bytes may be gone.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::notes::Notes;
use crate::voters::Voters;

/// The bytes that [`Entry::size`] adds to an entry's changes and receipts.
const ENTRY_BYTES: u64 = 64;

/// Identifies one entry permanently. Of two logs, the one with the greater last id is more up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntryId {
    /// The term of the leader that made it.
    pub term: u64,
    /// Its place in the log, from 1 on.
    pub index: u64,
}

/// The revision, time and size of a shard after an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// The revision of the last change.
    pub revision: u64,
    /// The Unix time in milliseconds at which the last requests ran.
    pub time_ms: u64,
    /// The bytes of all names and records.
    pub bytes: u64,
}

/// One entry of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its id.
    pub id: EntryId,
    /// The totals of the shard after this entry.
    pub totals: Totals,
    /// Its content.
    pub body: Body,
}

/// The content of an entry. It is stored, so new variants must come at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// The first entry of a term.
    Empty,
    /// A new configuration. It takes effect as soon as a replica has appended the entry.
    Voters(Voters),
    /// The effects of some requests.
    Changes {
        /// The changed records.
        changes: Bytes,
        /// The parts of the entry that change no record.
        notes: Notes,
    },
}

/// The point at which a log begins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// The last entry before the log.
    pub id: EntryId,
    /// The totals of the shard after that entry.
    pub totals: Totals,
    /// The voters after it.
    pub voters: Voters,
}

#[derive(Clone, Copy, Debug)]
struct Head {
    id: EntryId,
    totals: Totals,
    /// The sizes of all entries up to this one. Only differences matter, so the sum may wrap around.
    end: u64,
}

/// The index of a log.
#[derive(Debug)]
pub struct Log {
    heads: VecDeque<Head>,
    /// The voters at the applied entry and all later ones, each with the index from which they count.
    voters: Vec<(u64, Voters)>,
}

impl Entry {
    /// The approximate size of the entry on disk and between nodes, in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        let Body::Changes { changes, notes } = &self.body else { return ENTRY_BYTES };
        ENTRY_BYTES + (changes.len() + notes.receipts.bytes()) as u64
    }
}

impl Log {
    /// A log without entries after its base.
    #[must_use]
    pub fn new(Base { id, totals, voters }: Base) -> Self {
        Self { heads: VecDeque::from([Head { id, totals, end: 0 }]), voters: vec![(0, voters)] }
    }

    /// Adds the next entry.
    ///
    /// # Panics
    /// The entry's index does not follow the last index.
    pub fn push(&mut self, entry: &Entry) {
        let last = *self.last_head();
        assert_eq!(entry.id.index, last.id.index + 1, "a log has no gaps");
        self.heads.push_back(Head {
            id: entry.id,
            totals: entry.totals,
            end: last.end.wrapping_add(entry.size()),
        });
        if let Body::Voters(voters) = &entry.body {
            self.voters.push((entry.id.index, voters.clone()));
        }
    }

    /// Makes the entry before the base the new base. `size` is the size of the former base entry.
    pub fn extend_back(&mut self, entry: &Entry, size: u64) {
        let end = self.first_head().end.wrapping_sub(size);
        self.heads.push_front(Head { id: entry.id, totals: entry.totals, end });
    }

    /// The entry before the first one that can be read.
    #[must_use]
    #[inline]
    pub fn base(&self) -> EntryId {
        self.first_head().id
    }

    /// The last entry.
    #[must_use]
    #[inline]
    pub fn last(&self) -> EntryId {
        self.last_head().id
    }

    /// The id and the totals of the entry at an index, if the log has it.
    #[must_use]
    #[inline]
    pub fn at(&self, index: u64) -> Option<(EntryId, Totals)> {
        self.head(index).map(|head| (head.id, head.totals))
    }

    /// The totals after the last entry.
    #[must_use]
    #[inline]
    pub fn totals(&self) -> Totals {
        self.last_head().totals
    }

    /// The latest voters.
    #[must_use]
    #[inline]
    pub fn voters(&self) -> &Voters {
        self.voters_at(u64::MAX)
    }

    /// The voters after the entry at an index, which must not be before the applied one.
    #[must_use]
    pub fn voters_at(&self, index: u64) -> &Voters {
        let known = self.voters.iter().rfind(|(from, _)| *from <= index).or(self.voters.first());
        &known.expect("a log has voters").1
    }

    /// The last index whose revision is at most `revision`. `None` if the base has a later revision.
    #[must_use]
    pub fn last_up_to(&self, revision: u64) -> Option<u64> {
        let count = self.heads.partition_point(|head| head.totals.revision <= revision);
        Some(self.heads.get(count.checked_sub(1)?)?.id.index)
    }

    /// The bytes of the entries after one index, up to another.
    #[must_use]
    #[inline]
    pub fn bytes_between(&self, after: u64, to: u64) -> u64 {
        let end = |index: u64| {
            self.head(index.clamp(self.base().index, self.last().index)).map_or(0, |head| head.end)
        };
        end(to.max(after)).wrapping_sub(end(after))
    }

    /// The last index of a run of entries that begins at `first` and has at most `bytes`, or only one entry.
    #[must_use]
    pub fn run_end(&self, first: u64, bytes: u64) -> u64 {
        let fits = |index: &u64| self.bytes_between(first - 1, *index) <= bytes;
        (first..=self.last().index).take_while(fits).last().unwrap_or(first)
    }

    pub(crate) fn has(&self, id: EntryId) -> bool {
        self.head(id.index).is_some_and(|head| head.id == id)
    }

    /// Whether the log has, or had, another entry at this entry's index.
    pub(crate) fn conflicts_with(&self, id: EntryId) -> bool {
        match self.head(id.index) {
            Some(head) => head.id != id,
            // Terms never fall along a log.
            None => id.index < self.base().index && id.term > self.base().term,
        }
    }

    /// The index of the latest change of voters.
    pub(crate) fn voters_index(&self) -> u64 {
        self.voters.last().map_or(0, |(index, _)| *index)
    }

    /// Removes the entries from an index on, which is after the base.
    pub(crate) fn truncate(&mut self, from: u64) {
        assert!(from > self.base().index, "the base stays");
        self.heads.truncate((from - self.base().index) as usize);
        self.voters.retain(|(index, _)| *index < from);
    }

    /// Makes an applied entry the base.
    pub(crate) fn compact(&mut self, base: u64) {
        self.heads.drain(..base.saturating_sub(self.base().index) as usize);
        let outdated = self.voters.iter().rposition(|(index, _)| *index <= base).unwrap_or(0);
        self.voters.drain(..outdated);
    }

    #[inline]
    fn head(&self, index: u64) -> Option<&Head> {
        self.heads.get(usize::try_from(index.checked_sub(self.base().index)?).ok()?)
    }

    #[inline]
    fn first_head(&self) -> &Head {
        self.heads.front().expect("a log has a base")
    }

    #[inline]
    fn last_head(&self) -> &Head {
        self.heads.back().expect("a log has a base")
    }
}
