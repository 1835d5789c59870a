//! The keys that a running source has changed.
//!
//! The import does not replay the commands of a running source. It notes their keys, and copies each key again. A copy may be
//! repeated, and an increment may not.
//!
//! Invariant: each changed key is in `keys`, or `is_everything` is set. A key too many costs only time.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::command::{Logged, name_of};
use crate::text::number;
use crate::writes::{is_idle, keys, other_database};

/// The most memory of the keys, and the cost of a key besides its bytes.
const BYTES_MAX: usize = 32 << 20;
const KEY_BYTES: usize = 96;

/// The changes since some moment.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The changed keys with their databases. `None` stands for any database.
    pub keys: BTreeSet<(Option<u32>, Bytes)>,
    /// Whether any key may have changed.
    pub is_everything: bool,
    /// Whether a library of functions has changed.
    pub has_libraries: bool,
    bytes: usize,
}

impl Changes {
    /// Notes the next command of the source. `database` is the selected one, which the command may change.
    ///
    /// A source that is itself a replica does not begin with SELECT, so the database may be unknown.
    pub fn note(&mut self, database: &mut Option<u32>, logged: &Logged) {
        let (name, words) = (name_of(&logged.words), &logged.words);
        match name.as_str() {
            name if is_idle(name) => {}
            "select" => *database = words.get(1).and_then(|digits| number(digits)),
            "function" => self.has_libraries = true,
            // Before Redis 5, the log has scripts instead of their effects.
            "flushall" | "flushdb" | "swapdb" | "eval" | "evalsha" => self.note_everything(),
            _ if logged.is_too_large => self.note_everything(),
            name => {
                for database in [*database].into_iter().chain(other_database(name, words).map(Some)) {
                    keys(name, words).into_iter().for_each(|key| self.note_key(database, key));
                }
            }
        }
    }

    /// Notes that the changes are unknown.
    pub fn note_everything(&mut self) {
        *self = Self { is_everything: true, has_libraries: true, ..Self::default() };
    }

    /// Adds changes that the import has taken and could not copy.
    pub fn merge(&mut self, other: &Self) {
        if other.is_everything {
            self.note_everything();
        }
        self.has_libraries |= other.has_libraries;
        other.keys.iter().for_each(|(database, key)| self.note_key(*database, key));
    }

    /// Whether nothing has changed.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.is_everything && !self.has_libraries
    }

    fn note_key(&mut self, database: Option<u32>, key: &Bytes) {
        if !self.is_everything && self.keys.insert((database, key.clone())) {
            self.bytes += KEY_BYTES + key.len();
            if self.bytes > BYTES_MAX {
                self.note_everything();
            }
        }
    }
}
