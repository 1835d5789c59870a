//! The ledger of a shard: the records in which it keeps the prepared writes and the decisions of transactions across shards.
//!
//! They are the cells of an object without an anchor, in the first slot of the shard. So fetches, comparisons and backups carry them like
//! any other record, and no command sees them. A line is reused once it is free, so the engine collects no tombstones of old names.
//!
//! Invariant: the writes of a transaction count exactly if the ledger of its anchor has, or has had, its decision.

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Actor, Dot, Error, ErrorKind, Position, VersionVector, record_name};

use crate::Cell;
use crate::keyspace::{ID_START, object_name, page_name, page_number};

/// The id of the ledger's object. That of a collection has three numbers.
const OBJECT_ID: [u8; 1] = [0];
/// A transaction numbers its changes from above this, where no shard has revisions.
pub const PROVISIONAL_REVISION_MIN: u64 = 1 << 61;

/// Names one attempt of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransactionId {
    /// The number of its coordinator in the layout group.
    pub origin: u64,
    /// A number that this node uses only once.
    pub number: u64,
}

/// The value of a ledger's record. It is stored, so new variants must come at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Line {
    /// The shard has promised to store these writes if the transaction commits.
    Prepared {
        /// The transaction.
        id: TransactionId,
        /// A position in the shard that decides it.
        anchor: Position,
        /// Its writes to this shard.
        writes: ShardWrites,
    },
    /// The transaction has committed, and some shards may not have stored its writes yet.
    Committed {
        /// The transaction.
        id: TransactionId,
        /// The time of its commit.
        time_ms: u64,
        /// The positions of each shard that has prepared it. That shard may have split since.
        participants: Vec<RangeInclusive<Position>>,
    },
    /// The shard comes from a split, and its size is an estimate until its leader has counted it.
    Uncounted,
}

/// What a transaction writes to one shard. It is stored, so its fields must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardWrites {
    /// The changes, in order. Each takes one revision of the shard.
    pub changes: Vec<RecordChange>,
    /// Whether it deletes all keys instead.
    pub flushes: bool,
    /// Whether it works off stored data, which a nearly full disk allows.
    pub consumes: bool,
    /// The latest deadline that it stores inside a value.
    pub deadline_ms: Option<u64>,
}

/// One change of a transaction. It is stored, so its fields must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordChange {
    /// Its provisional revision. The records of the transaction refer to each other by these.
    pub revision: u64,
    /// The name of the record.
    pub name: Bytes,
    /// The new record; `None` removes it.
    pub record: Option<Bytes>,
    /// The [edits](crate::keyspace::Edit) of a collection, for an audit log.
    pub edits: Option<Bytes>,
}

impl Line {
    /// The value of its record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a line is plain data")
    }

    /// Reads the value of a record.
    ///
    /// # Errors
    /// `Corrupt`: it is no line.
    pub fn decode(value: &[u8]) -> Result<Self, Error> {
        postcard::from_bytes(value).map_err(|_| malformed())
    }
}

impl ShardWrites {
    /// Whether it writes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && !self.flushes
    }

    /// Takes the changes from a position on, for the upper half of a shard.
    #[must_use]
    pub fn split_off(&mut self, from: Position) -> Self {
        let changes = self.changes.extract_if(.., |change| Position::of(&change.name) >= from).collect();
        Self { changes, ..*self }
    }

    /// Its size, about.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let size = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        self.changes
            .iter()
            .map(|change| 16 + change.name.len() + size(&change.record) + size(&change.edits))
            .sum()
    }

    /// The names of the headers that it changes. A change of a page or a cell always comes with that of its header.
    pub fn headers(&self) -> impl Iterator<Item = &Bytes> {
        self.changes.iter().map(|change| &change.name).filter(|name| !record_name::is_of_object(name))
    }

    /// The cell that a change leaves if the first change follows the revision `base`.
    ///
    /// # Errors
    /// `Corrupt`: its record is no cell.
    pub fn cell_after<'c>(&self, base: u64, change: &'c RecordChange) -> Result<Option<Cell<'c>>, Error> {
        let Some(record) = &change.record else { return Ok(None) };
        let mut cell = Cell::decode(record).map_err(|_| malformed())?;
        let is_provisional =
            |dot: Dot| dot.actor == Actor::OF_SHARDS && dot.counter >= PROVISIONAL_REVISION_MIN;
        // A revision of another shard, or of a replaced version, stands for all changes up to it.
        let settle = |dot: Dot| match is_provisional(dot) {
            true => Dot {
                counter: base + self.changes.partition_point(|other| other.revision <= dot.counter) as u64,
                ..dot
            },
            false => dot,
        };
        let settle_all =
            |dots: &VersionVector| dots.iter().map(settle).filter(|dot| dot.counter > 0).collect();
        cell.context = settle_all(&cell.context);
        for sibling in cell.siblings.iter_mut() {
            sibling.dot = settle(sibling.dot);
            for (dot, _) in &mut sibling.baselines {
                *dot = settle(*dot);
            }
            if let Some(cleared) = &mut sibling.cleared {
                **cleared = settle_all(cleared);
            }
        }
        Ok(Some(cell))
    }
}

/// The name of the ledger's object in the shard that begins at a position.
#[must_use]
pub fn object(shard_start: Position) -> Bytes {
    object_name(shard_start.slot(), &OBJECT_ID)
}

/// The name of the record with a line.
#[must_use]
pub fn line_name(shard_start: Position, number: u64) -> Bytes {
    page_name(&object(shard_start), number)
}

/// The number of the line, if this is the name of a ledger's record.
#[must_use]
pub fn line_number(name: &[u8]) -> Option<u64> {
    let (object, subkey) = record_name::is_of_object(name).then(|| record_name::split(name))?;
    page_number(subkey.filter(|_| object.get(ID_START..) == Some(&OBJECT_ID))?)
}

fn malformed() -> Error {
    Error::new(ErrorKind::Corrupt, "the record of a transaction across shards is malformed")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::{Home, ShardRecord, flush_mark, is_flush_mark};

    #[test]
    fn lines_are_told_from_pages_and_flush_marks() {
        let start = *Position::of_shard(3, 8).start();
        let line = line_name(start, 5);
        assert_eq!(line_number(&line), Some(5));
        assert_eq!(Position::of(&line).slot(), start.slot());
        assert!(!is_flush_mark(&line));
        let page = page_name(&Home::new(Position(0), 0, 0).object, 5);
        for other in [flush_mark(start), page, object(start), "key".into()] {
            assert_eq!(line_number(&other), None);
        }
    }

    #[test]
    fn provisional_revisions_keep_their_order_among_real_ones() {
        const FIRST: u64 = PROVISIONAL_REVISION_MIN + 100;
        let change = |revision, cleared| RecordChange {
            revision,
            name: "key".into(),
            record: Some(
                ShardRecord { revision, cleared, value: b"v", ..ShardRecord::default() }.to_vec().into(),
            ),
            edits: None,
        };
        let changes = vec![
            change(FIRST, Some(7)),
            change(FIRST + 3, Some(FIRST + 1)),
            change(FIRST + 4, Some(FIRST - 1)),
        ];
        let writes = ShardWrites { changes, ..ShardWrites::default() };
        let settled = |change| {
            let mut record = Vec::new();
            writes.cell_after(40, change).expect("a cell").expect("a record").encode(&mut record);
            ShardRecord::decode(&record).map(|record| (record.revision, record.cleared))
        };
        let all: Vec<_> = writes.changes.iter().filter_map(settled).collect();
        assert_eq!(all, [(41, Some(7)), (42, Some(41)), (43, Some(40))]);
    }
}
