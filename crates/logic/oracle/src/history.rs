//! All writes of a run. `request` adds writes, and `resolve` computes what a replica may show.
//!
//! Invariant: a write never changes. A replica is only the set of writes that it has seen, so merging is set union.

mod request;
mod resolve;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use crate::entry::{Deadline, Kind, Record};
pub use resolve::Allowed;

/// Writes are numbered in the order of their timestamps.
type WriteId = usize;

/// The writes that a replica or a message contains.
pub type Seen = BTreeSet<WriteId>;

/// The properties of a bucket that affect results.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    /// Whether the bucket belongs to a custom service.
    pub is_custom: bool,
    /// The TTL of a new key.
    pub default_ttl_ms: Option<u64>,
}

/// The writes of all replicas of a bucket.
#[derive(Clone, Default)]
pub struct History {
    settings: Settings,
    records: BTreeMap<Record, Vec<Write>>,
    next_id: WriteId,
    /// Member writes that the deletion of their key may have removed. Any record of the key can carry that news.
    doubtful: Seen,
    /// Member writes that a deletion of their key has not covered, because their header had not arrived. They are concurrent with it,
    /// and so may outlive it, even if a write that the deletion has cleared had replaced them.
    uncovered: Seen,
    /// All replicas have converged on the writes before this one.
    settled: WriteId,
}

#[derive(Clone)]
struct Write {
    id: WriteId,
    at_ms: u64,
    effect: Effect,
    /// For the overwrite of `ZADD GT` or `ZADD LT`: how its score must compare to a concurrent one to replace it.
    condition: Option<Ordering>,
    /// For an increment: all that its replica had seen.
    context: Seen,
    /// Writes of the same record that no longer count.
    replaces: Seen,
    /// Writes of the same record for which the rules allow both.
    may_replace: Seen,
    /// For a write of a member: the write of the header that announces it.
    header: Option<WriteId>,
}

#[derive(Clone, PartialEq)]
enum Effect {
    Overwrite(String),
    /// Competes with overwrites as if it had the timestamp of the write `rank`.
    Remove {
        rank: WriteId,
    },
    Increment {
        amount: String,
        remembered: Deadline,
    },
    /// A TTL that belongs to an overwrite counts only while that overwrite wins.
    Ttl {
        deadline: Deadline,
        overwrite: Option<WriteId>,
    },
    /// In a header: a member was written.
    Collection {
        kind: Kind,
        remembered: Deadline,
    },
    /// In a header: a repair has found a member.
    Revival {
        remembered: Deadline,
    },
    /// In a member: the key was deleted. This is certain only once the header has arrived too.
    ///
    /// A blind deletion has a `receipt`, which only its own replica sees. Other replicas may count its removed increments beneath
    /// concurrent ones until they converge.
    Cleared {
        receipt: Option<WriteId>,
    },
    /// Only replaces or announces other writes.
    Nothing,
}

impl Write {
    fn is_increment(&self) -> bool {
        matches!(self.effect, Effect::Increment { .. })
    }
}

impl History {
    /// An empty bucket.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self { settings, ..Self::default() }
    }

    /// Notes that all replicas have converged.
    pub fn settle(&mut self) {
        self.settled = self.next_id;
    }

    /// All records that any replica has written.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.keys()
    }

    /// The writes that a replica sends with one record.
    #[must_use]
    pub fn copy(&self, seen: &Seen, record: &Record) -> Seen {
        self.held(seen, record).map(|write| write.id).collect()
    }

    /// Whether a replica has the header of a member write, but not yet the write.
    #[must_use]
    pub fn awaits_members(&self, seen: &Seen, key: &str) -> bool {
        let mut writes = self.members(key).flat_map(|record| self.writes(record));
        writes.any(|write| !seen.contains(&write.id) && write.header.is_some_and(|id| seen.contains(&id)))
    }

    fn writes(&self, record: &Record) -> &[Write] {
        self.records.get(record).map_or(&[], Vec::as_slice)
    }

    fn held<'h>(&'h self, seen: &Seen, record: &Record) -> impl Iterator<Item = &'h Write> {
        self.writes(record).iter().filter(|write| seen.contains(&write.id))
    }

    fn members(&self, key: &str) -> impl Iterator<Item = &Record> {
        self.records().filter(move |record| record.key == key && record.member.is_some())
    }
}
