//! The requests of the service, and their answers. New variants must come at the end.

use crate::tlog::{Frontier, Hash};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The most logs of clients. The cluster may have as many of its own.
pub const LOGS_MAX: usize = 4096;
/// The first character of the logs that only the cluster writes.
pub const SYSTEM_PREFIX: char = '_';

/// A time in which the bucket has lost no change. Within it, each log only grows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Era {
    /// A random number.
    pub id: u64,
    /// The number of eras before it.
    pub number: u32,
}

/// A request, and the id that a new era would get.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Call {
    /// A random number.
    pub fresh_id: u64,
    /// The request.
    pub request: Request,
}

/// A request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Appends entries, and creates the log if it is missing. Answer: `Appended`, or `Outdated`.
    Append {
        /// The name of the log.
        log: String,
        /// The entries, as a bundle. It may be empty.
        bundle: Bytes,
        /// A change that happens with the append, or prevents it.
        note: Option<NoteChange>,
    },
    /// Reads from the log with this name. The answer is `NoLog` if it is missing.
    Read(String, Query),
    /// Answer: `Logs`.
    List,
    /// Reads the note with this name. Answer: `Bytes`, which are empty for a missing note.
    ReadNote(String),
    /// Answer: `Done`, or `Outdated`.
    ChangeNote(NoteChange),
}

/// A read of one log. If it reaches beyond the end, the answer is `TooShort`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Query {
    /// Answer: `Tree`, without a proof.
    Head,
    /// Answer: `Bytes`, with a bundle of the first ones of these entries.
    Entries {
        /// The first index.
        from: u64,
        /// The most entries.
        count: u64,
    },
    /// Answer: `Bytes`, with the hashes of a tile.
    Tile {
        /// Its level.
        level: u8,
        /// Its place in the level.
        index: u64,
        /// The number of its hashes.
        width: u16,
    },
    /// Answer: `Tree`, with the proof for one entry.
    Inclusion {
        /// The index of the entry.
        index: u64,
        /// The size of the tree. `None` for the present size.
        size: Option<u64>,
    },
    /// Answer: `Tree`, with the proof that it begins with a smaller tree.
    Consistency {
        /// The size of the smaller tree.
        old: u64,
        /// The size of the tree. `None` for the present size.
        size: Option<u64>,
    },
}

/// A compare-and-set of a note: a value of the application beside its logs, such as the progress of a worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NoteChange {
    /// The name of the note.
    pub name: String,
    /// Its expected value.
    pub before: Bytes,
    /// Its new value.
    pub after: Bytes,
}

/// An answer, and the state of the bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reply {
    /// The answer.
    pub answer: Answer,
    /// The era of the answer. `None` before the first write.
    pub era: Option<Era>,
    /// Whether this request has ended an earlier era.
    pub is_renewed: bool,
    /// The number of appends to all logs.
    pub appends: u64,
}

/// An answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The note has changed.
    Done,
    /// The note has another value. Nothing has changed.
    Outdated,
    /// There is no such log.
    NoLog,
    /// The log has only this many entries.
    TooShort(u64),
    /// The log before the append.
    Appended(Head),
    /// A tree of the log.
    Tree {
        /// The number of its entries.
        size: u64,
        /// Its root.
        root: Hash,
        /// The proof that the query asks for.
        proof: Vec<Hash>,
    },
    /// A bundle, a tile or a note.
    Bytes(Bytes),
    /// The name and the size of each log, in the order of the names.
    Logs(Vec<(String, u64)>),
}

/// The stored form of a frontier.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    size: u64,
    hashes: Vec<Hash>,
}

impl Head {
    pub(crate) fn of(tree: &Frontier) -> Self {
        Self { size: tree.size(), hashes: tree.hashes().to_vec() }
    }

    /// The tree. `None` if the head is damaged.
    #[must_use]
    pub fn tree(self) -> Option<Frontier> {
        Frontier::new(self.size, self.hashes)
    }
}
