//! What the target knows of its export. It changes in the same transaction as the keys.
//!
//! Invariant: before `unfilled`, each key of a database has its state at the marks, unless a later entry of the log names it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, Position};
use slipring_snapshot::{LogMark, Marks, ShardedBucket};

/// The key of the cursor, in the first database of the export.
pub(super) const KEY: &str = "slipring:export:cursor";

/// It is stored as JSON.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The command that has written it.
    pub(super) run: String,
    pub(super) databases: BTreeMap<u32, DatabaseCursor>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct DatabaseCursor {
    pub(super) bucket: ShardedBucket,
    marks: Vec<LogMark>,
    /// The first position that the target lacks.
    unfilled: Option<Position>,
}

impl DatabaseCursor {
    /// The cursor of an empty database.
    pub(super) fn new(bucket: ShardedBucket, marks: &Marks) -> Self {
        Self { bucket, marks: marks.get(&bucket).cloned().unwrap_or_default(), unfilled: Some(Position(0)) }
    }
}

impl Cursor {
    pub(super) fn marks(&self) -> Marks {
        self.databases.values().map(|database| (database.bucket, database.marks.clone())).collect()
    }

    pub(super) fn set_marks(&mut self, marks: &Marks) {
        for database in self.databases.values_mut() {
            database.marks = marks.get(&database.bucket).cloned().unwrap_or_default();
        }
    }

    /// The place at which the fill continues.
    pub(super) fn unfilled(&self) -> Option<(BucketId, Position)> {
        self.databases.values().filter_map(|database| Some((database.bucket.id, database.unfilled?))).min()
    }

    pub(super) fn set_unfilled(&mut self, database: u32, next: Option<Position>) {
        self.databases.entry(database).and_modify(|database| database.unfilled = next);
    }

    /// Whether the fill has passed the header with this name.
    pub(super) fn has_filled(&self, database: u32, name: &[u8]) -> bool {
        let unfilled = self.databases.get(&database).and_then(|database| database.unfilled);
        unfilled.is_none_or(|unfilled| Position::of(name) < unfilled)
    }
}
