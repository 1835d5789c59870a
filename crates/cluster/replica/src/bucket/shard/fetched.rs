//! The records that a transaction across shards has locked and fetched. Its request runs on them alone.
//!
//! Services cannot wait for a record. So a missing record reads as absent or as a guess, and is noted. The coordinator drops that run,
//! fetches all that the run missed, and runs the request again. If each key names the next one, a run may instead wait for its records.
//!
//! Invariant: a run without a miss has seen only what the leaders have sent under the locks of the transaction.

mod guesses;

use std::cell::{self, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;

use bytes::Bytes;
use foldhash::fast::RandomState;
use serde::{Deserialize, Serialize};
use slipring_model::{Position, record_name};
use slipring_service::Cell;

use guesses::Guesses;

/// The most misses that one run notes.
const MISSES_MAX: usize = 64 * 1024;
/// One run notes at most this many uses of keys.
const USES_MAX: usize = 64 * 1024;
/// The memory of a record besides its name and its bytes.
const RECORD_BYTES: usize = 96;
/// Once this many rounds have missed a page of one collection, its other pages are prefetched. A search in a tree needs fewer rounds.
const ROUNDS_BEFORE_PREFETCH: usize = 4;
/// The bytes of a listing are this times the square of its rounds. So a walk through n bytes takes rounds like the cube root of n, and
/// a few searches in a large collection fetch little of it.
const LISTING_UNIT_BYTES: usize = 512;
const LISTING_BYTES: RangeInclusive<usize> = 16 * 1024..=8 * 1024 * 1024;
/// A listing that is needed whole is sized from the start as if it had taken this many rounds.
const ROUNDS_OF_WHOLE_LISTING: usize = 32;
/// No page is prefetched once the fetched records take this many bytes.
const PREFETCHED_BYTES_MAX: usize = 96 * 1024 * 1024;

/// The protocol version from which leaders know [`Wanted::Limit`] and the questions after it.
pub const SPARING_LEVEL: u8 = 15;

/// A question for the leader of a shard. New variants must come at the end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Wanted {
    /// The record with this name.
    Record(Bytes),
    /// The next cells of a key or an object.
    Cells {
        /// The name of the header of that key or object.
        owner: Bytes,
        /// The first position.
        from: Position,
        /// The size at which the answer ends.
        bytes: usize,
    },
    /// The next keys of the shard.
    Keys {
        /// The first position.
        from: Position,
        /// The size at which the answer ends.
        bytes: usize,
    },
    /// The number of keys in the shard that begins at this position.
    Count(Position),
    /// Limits the answers to the other questions: above `bytes`, the leader sends only [`Found::TooLarge`]. It grants the locks in any
    /// case.
    Limit {
        /// A position in the shard.
        shard: Position,
        /// The memory that the coordinator has for the answers.
        bytes: usize,
    },
    /// As [`Wanted::Record`], but a long string arrives empty. It suits a request that only deletes or replaces its keys.
    Header(Bytes),
    /// As [`Wanted::Record`], but a long string arrives as a header with its length. It suits a read that needs no byte of a value.
    Length(Bytes),
}

/// The answer of a shard's leader to a [`Wanted`]. New variants must come at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Found {
    /// A name, and its record if there is one.
    Record(Bytes, Option<Bytes>),
    /// Some cells, which may be dead.
    Cells {
        /// The name of their header.
        owner: Bytes,
        /// Their names and records.
        records: Vec<(Bytes, Bytes)>,
        /// The position of the rest.
        next: Option<Position>,
    },
    /// The names of all keys with a value in a range.
    Keys(RangeInclusive<Position>, Vec<Bytes>),
    /// The start of the shard, and the number of its keys if that is known without a scan.
    Count(Position, Option<u64>),
    /// The answers would take this many bytes, which exceeds the [`Wanted::Limit`].
    TooLarge(usize),
}

/// The records, listings and counts that one attempt of a transaction has fetched.
pub struct Fetched {
    /// The latest known revision of each shard.
    revisions: Vec<u64>,
    records: RefCell<HashMap<Bytes, Option<Bytes>, RandomState>>,
    cells: BTreeMap<Bytes, CellListing>,
    /// The listed ranges by their first position, each with its last position and the names of its keys.
    keys: BTreeMap<Position, (Position, Vec<Bytes>)>,
    counts: BTreeMap<Position, Option<u64>>,
    bytes: usize,
    missing: RefCell<BTreeSet<Wanted>>,
    guesses: Option<Guesses>,
    chase: Option<Chase>,
    /// The keys that the latest run has used. The uses count only if the run's result is kept.
    uses: RefCell<Vec<Position>>,
}

/// Locks and fetches one record while a run waits. `None` if the run must go on without it.
pub type FetchNow = Box<dyn Fn(&[u8]) -> Option<Vec<Found>> + Send>;

struct Chase {
    fetch: FetchNow,
    /// The number of pages that the run has fetched since the last key. Listings serve a walk through a collection better.
    pages: cell::Cell<usize>,
}

struct CellListing {
    /// The position at which the listing continues. `None` once it is complete.
    next: Option<Position>,
    names: Vec<Bytes>,
    /// The number of rounds that have missed a cell of the listed key or object.
    rounds: usize,
}

impl Wanted {
    /// A position in the shard that must answer this question.
    #[must_use]
    pub fn position(&self) -> Position {
        match self {
            Self::Record(name) | Self::Header(name) | Self::Length(name) => Position::of(name),
            Self::Cells { from, .. } | Self::Keys { from, .. } | Self::Count(from) => *from,
            Self::Limit { shard, .. } => *shard,
        }
    }
}

impl Found {
    /// The approximate memory use, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Record(name, record) => RECORD_BYTES + name.len() + record.as_ref().map_or(0, Bytes::len),
            Self::Cells { records, .. } => {
                records.iter().map(|(name, record)| RECORD_BYTES + name.len() + record.len()).sum()
            }
            Self::Keys(_, names) => names.iter().map(|name| size_of::<Bytes>() + name.len()).sum(),
            Self::Count(..) | Self::TooLarge(_) => 0,
        }
    }
}

impl CellListing {
    fn of(owner: &[u8]) -> Self {
        Self { next: Some(*Position::of(owner).of_cells().start()), names: Vec::new(), rounds: 0 }
    }
}

impl Fetched {
    /// An empty set of records, for a bucket with the given number of shards.
    #[must_use]
    pub fn new(shards: u8) -> Self {
        Self {
            revisions: vec![0; shards.into()],
            records: RefCell::default(),
            cells: BTreeMap::new(),
            keys: BTreeMap::new(),
            counts: BTreeMap::new(),
            bytes: 0,
            missing: RefCell::default(),
            guesses: None,
            chase: None,
            uses: RefCell::default(),
        }
    }

    /// Lets some runs read the record of a similar key in place of a missing one. All their requests must have the same client,
    /// because a script could tell by its duration what it has read.
    pub fn allow_guesses(&mut self) {
        self.guesses = Some(Guesses::new());
    }

    /// Lets a run fetch each record as it reads it, until its first miss.
    ///
    /// The run's result is invalid, because the revisions and the time
    /// of its proposal are older than those records. Afterwards, pass all answers to [`Fetched::add`].
    pub fn set_chase(&mut self, fetch: Option<FetchNow>) {
        self.chase = fetch.map(|fetch| Chase { fetch, pages: cell::Cell::new(0) });
    }

    /// Whether the current run may fetch records.
    #[must_use]
    pub fn is_chasing(&self) -> bool {
        self.chase.is_some()
    }

    /// The number of records.
    #[must_use]
    pub fn count(&self) -> usize {
        self.records.borrow().len()
    }

    /// The approximate memory use, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn note_use(&self, key: Position) {
        let mut uses = self.uses.borrow_mut();
        if uses.len() < USES_MAX {
            uses.push(key);
        }
    }

    /// Returns the keys that were used since the last call, each as often as it was used.
    pub fn take_uses(&self) -> Vec<Position> {
        self.uses.take()
    }

    /// Adds the answers of a shard, which was at `revision` when it answered.
    pub fn add(&mut self, shard: u8, revision: u64, answers: Vec<Found>) {
        if let Some(known) = self.revisions.get_mut(usize::from(shard)) {
            *known = revision;
        }
        for found in answers {
            self.bytes += found.bytes();
            match found {
                Found::Record(name, record) => {
                    if let (Some(guesses), Some(record)) = (&mut self.guesses, &record)
                        && record_name::is_key(&name)
                    {
                        guesses.learn(&name, record);
                    }
                    self.records.get_mut().insert(name, record);
                }
                Found::Cells { owner, records, next } => {
                    let listing = self.cells.entry(owner).or_insert_with_key(|owner| CellListing::of(owner));
                    listing.next = next;
                    listing.names.extend(records.iter().map(|(name, _)| name.clone()));
                    self.records
                        .get_mut()
                        .extend(records.into_iter().map(|(name, record)| (name, Some(record))));
                }
                Found::Keys(range, names) => _ = self.keys.insert(*range.start(), (*range.end(), names)),
                Found::Count(start, count) => _ = self.counts.insert(start, count),
                Found::TooLarge(_) => {}
            }
        }
    }

    /// Whether a fetched value expires at one of these Unix milliseconds.
    #[must_use]
    pub fn has_deadline_in(&self, times: &RangeInclusive<u64>) -> bool {
        let records = self.records.borrow();
        let mut deadlines =
            records.values().flatten().filter_map(|record| Cell::decode(record).ok()?.value(0)?.expires_at);
        deadlines.any(|at| times.contains(&at))
    }

    /// Whether the current run has missed something, so that its result is invalid.
    #[must_use]
    pub fn has_missed(&self) -> bool {
        !self.missing.borrow().is_empty()
    }

    /// Whether the current run should end, because one round would not fetch more.
    #[must_use]
    pub fn has_missed_enough(&self) -> bool {
        self.missing.borrow().len() >= MISSES_MAX
    }

    /// Ends a run. Returns what the run has missed, and what the next run will probably need.
    pub fn take_missing(&mut self) -> Vec<Wanted> {
        if let Some(guesses) = &mut self.guesses {
            guesses.end_run();
        }
        let mut wanted: Vec<Wanted> = self.missing.take().into_iter().collect();
        let mut owners = BTreeSet::new();
        for one in &wanted {
            if let Wanted::Record(name) = one
                && record_name::is_cell(name)
            {
                owners.insert(name.slice_ref(record_name::split(name).0));
            }
        }
        for one in &wanted {
            // Two answers would both continue the listing.
            if let Wanted::Cells { owner, .. } = one {
                owners.remove(owner);
                self.cells.entry(owner.clone()).or_insert_with(|| CellListing::of(owner)).rounds += 1;
            }
        }
        for owner in owners {
            let listing = self.cells.entry(owner.clone()).or_insert_with(|| CellListing::of(&owner));
            listing.rounds += 1;
            if let Some(from) = listing.next
                && listing.rounds >= ROUNDS_BEFORE_PREFETCH
                && self.bytes < PREFETCHED_BYTES_MAX
            {
                wanted.push(Wanted::Cells { owner, from, bytes: listing_bytes(listing.rounds) });
            }
        }
        wanted
    }

    pub(super) fn shards(&self) -> u8 {
        self.revisions.len() as u8
    }

    pub(super) fn revisions(&self) -> &[u64] {
        &self.revisions
    }

    pub(super) fn record(&self, name: &[u8]) -> Option<Bytes> {
        if let Some(record) = self.records.borrow().get(name) {
            if let Some(guesses) = self.guesses.as_ref().filter(|_| !self.has_missed()) {
                guesses.count_read();
            }
            return record.clone();
        }
        let (owner, subkey) = record_name::split(name);
        // An anchor comes with the header that refers to it. So the request has created this object.
        if record_name::is_of_object(name) && !self.records.borrow().contains_key(owner) {
            return None;
        }
        if subkey.is_none() || self.cells.get(owner).is_none_or(|listing| listing.next.is_some()) {
            if let Some(record) = self.fetch_now(name) {
                return record;
            }
            self.miss(Wanted::Record(Bytes::copy_from_slice(name)));
        }
        self.guesses.as_ref().filter(|_| record_name::is_key(name))?.guess(name).cloned()
    }

    /// Fetches a record while the run waits, if that is allowed. The outer `None` means that the record is still unknown.
    fn fetch_now(&self, name: &[u8]) -> Option<Option<Bytes>> {
        let Chase { fetch, pages } = self.chase.as_ref().filter(|_| !self.has_missed())?;
        pages.update(|pages| if record_name::is_key(name) { 0 } else { pages + 1 });
        if pages.get() > ROUNDS_BEFORE_PREFETCH {
            return None;
        }
        let answers = fetch(name)?;
        let mut records = self.records.borrow_mut();
        for found in answers {
            if let Found::Record(name, record) = found {
                records.insert(name, record);
            }
        }
        records.get(name).cloned()
    }

    /// The names of all cells of a key. Some may be dead.
    pub(super) fn cells_of(&self, owner: &[u8]) -> &[Bytes] {
        let (next, rounds) = match self.cells.get(owner) {
            Some(CellListing { next: None, names, .. }) => return names,
            Some(CellListing { next, rounds, .. }) => (*next, *rounds),
            None => (CellListing::of(owner).next, 0),
        };
        let bytes = listing_bytes(ROUNDS_OF_WHOLE_LISTING * (rounds + 1));
        self.miss(Wanted::Cells {
            owner: Bytes::copy_from_slice(owner),
            from: next.unwrap_or_default(),
            bytes,
        });
        &[]
    }

    /// The names of the next keys from a position on, and the last position that they cover.
    pub(super) fn keys(&self, from: Position) -> (&[Bytes], Position) {
        if let Some((_, (end, names))) =
            self.keys.range(..=from).next_back().filter(|(_, (end, _))| from <= *end)
        {
            return (names, *end);
        }
        let shard = Position::of_shard(from.shard(self.shards()), self.shards());
        let rounds = self.keys.range(shard.clone()).count();
        self.miss(Wanted::Keys { from, bytes: listing_bytes(ROUNDS_OF_WHOLE_LISTING * rounds) });
        // The run goes on in the next shard, so that one round lists the keys of all shards.
        (&[], *shard.end())
    }

    /// The number of keys in all shards, if it is known without a scan.
    pub(super) fn key_count(&self) -> Option<u64> {
        let of_shard = |shard| {
            let start = *Position::of_shard(shard, self.shards()).start();
            self.counts.get(&start).copied().unwrap_or_else(|| {
                self.miss(Wanted::Count(start));
                Some(0)
            })
        };
        let counts: Vec<Option<u64>> = (0..self.shards()).map(of_shard).collect();
        counts.into_iter().sum()
    }

    fn miss(&self, wanted: Wanted) {
        if !self.has_missed_enough() {
            self.missing.borrow_mut().insert(wanted);
        }
    }
}

fn listing_bytes(rounds: usize) -> usize {
    (LISTING_UNIT_BYTES * rounds * rounds).clamp(*LISTING_BYTES.start(), *LISTING_BYTES.end())
}
