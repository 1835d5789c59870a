//! A record as a backup has it: its values without their dots, which mean nothing in another cluster.
//!
//! The fields are stored in backups, in this order.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Actor, Dot, Together, VersionVector, record_name};

use super::notes::Role;
use super::{Cell, Content, Kind, Sibling};
use crate::Change;
use crate::keyspace::Home;

/// The bytes that a record or a value takes besides its own, about.
const OVERHEAD_BYTES: usize = 8;
/// The kind of a string that would pass for a queue or a lock. Earlier releases read it as a string too.
const KEPT_STRING: u8 = 7;
/// The kind of a string whose pages lie in an object. A restore passes it on, while it joins a string with pages under its key.
const STRING_IN_OBJECT: u8 = 8;

/// One record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedRecord {
    /// Its name.
    pub name: Bytes,
    /// Its concurrent writes, the winner last. Without any, the record is removed.
    pub writes: Vec<SavedWrite>,
    /// Whether it is the header of a key with subkeys.
    pub has_cells: bool,
    /// In a strong bucket: the revision of its last change.
    pub revision: u64,
    /// In a strong bucket: the cells of the key up to this revision are dead.
    pub cleared: u64,
}

/// One write to a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedWrite {
    /// `None` for a deletion.
    pub value: Option<Bytes>,
    /// The Unix millisecond of its expiry.
    pub expires_at: Option<u64>,
    /// The number of its [`Kind`].
    pub kind: u8,
}

impl SavedRecord {
    /// Gives it its name under other rules. The anchor of an object names the header of its key instead.
    pub fn rename(&mut self, together: &Together) {
        let is_anchor = record_name::is_of_object(&self.name) && !record_name::is_cell(&self.name);
        let name = if is_anchor {
            self.writes.last_mut().and_then(|write| write.value.as_mut())
        } else {
            Some(&mut self.name)
        };
        if let Some(name) = name
            && let Some(renamed) = together.rename(name)
        {
            *name = renamed.into();
        }
    }

    /// A record that is removed.
    #[must_use]
    pub fn removed(name: Bytes) -> Self {
        Self { name, ..Self::default() }
    }

    /// A record with one value.
    #[must_use]
    pub fn single(name: Bytes, value: Bytes, expires_at: Option<u64>, kind: Kind) -> Self {
        Self {
            name,
            writes: vec![SavedWrite { value: Some(value), expires_at, kind: kind as u8 }],
            ..Self::default()
        }
    }

    /// The value of its latest write; empty if there is none.
    #[must_use]
    pub fn value(&self) -> Bytes {
        self.writes.last().and_then(|write| write.value.clone()).unwrap_or_default()
    }

    /// The expiry of its latest write.
    #[must_use]
    pub fn expires_at(&self) -> Option<u64> {
        self.writes.last()?.expires_at
    }

    /// The kind of its latest write.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.writes.last().map_or(Kind::String, |write| kind_of(write.kind))
    }

    /// Whether its new record needs [`Cell::keep_string`].
    #[must_use]
    pub fn is_kept_string(&self) -> bool {
        self.writes.last().is_some_and(|write| write.kind == KEPT_STRING)
    }

    /// Notes that it comes from a bucket without locks.
    #[must_use]
    pub fn without_lock(mut self) -> Self {
        if let [write] = self.writes.as_mut_slice()
            && write.kind == Kind::String as u8
            && write.expires_at.is_some()
            && write.value.as_deref().is_some_and(super::is_lock)
        {
            write.kind = KEPT_STRING;
        }
        self
    }

    /// The record with a cell. It is removed if the cell has no value.
    #[must_use]
    pub fn of(name: &[u8], cell: &Cell<'_>) -> Self {
        let name = Bytes::copy_from_slice(name);
        // No value has expired at time 0. A restore leaves out those that have expired by then.
        let mut writes = match cell.value(0) {
            Some(sum)
                if cell.sums().next().is_some() || cell.base().is_some_and(|base| !base.is_candidate()) =>
            {
                let value = Some(sum.bytes.into_owned().into());
                let expires_at = sum.expires_at;
                // The shown value takes the place of the winner.
                let mut writes = writes_of(cell, cell.winner());
                writes.retain(|write| write.value.is_some());
                let hidden = cell.hidden_increments().map(|(_, sum)| Bytes::from(sum));
                writes.extend(hidden.map(|sum| SavedWrite {
                    value: Some(sum),
                    expires_at,
                    kind: Kind::String as u8,
                }));
                writes.push(SavedWrite { value, expires_at, kind: cell.kind() as u8 });
                writes
            }
            None if cell.values(0).next().is_none() => return Self::removed(name),
            _ => writes_of(cell, None),
        };
        if let Some(write) = writes.last_mut().filter(|_| cell.is_kept_string()) {
            write.kind = KEPT_STRING;
        }
        let cleared = cell.cleared();
        Self {
            name,
            writes,
            has_cells: cleared.is_some(),
            revision: revision_of(cell.siblings.iter().map(|sibling| sibling.dot)),
            cleared: revision_of(cleared.iter().flat_map(|cleared| cleared.iter())),
        }
    }

    /// Its size, about.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let size = |write: &SavedWrite| OVERHEAD_BYTES + write.value.as_ref().map_or(0, Bytes::len);
        OVERHEAD_BYTES + self.name.len() + self.writes.iter().map(size).sum::<usize>()
    }

    /// Whether one of its values has not expired at `now_ms`.
    #[must_use]
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.writes.iter().any(|write| write.value.is_some() && write.expires_at.is_none_or(|at| at > now_ms))
    }

    /// Whether a clearing of the key with this header has ended a cell.
    #[must_use]
    pub fn has_cleared(&self, cell: &Self) -> bool {
        (1..=self.cleared).contains(&cell.revision)
    }

    /// The changes that write it again, each with its kind. The first one replaces all values, and the others join it as siblings.
    pub fn changes(&self) -> impl Iterator<Item = (Change, Kind)> {
        self.writes.iter().enumerate().map(|(index, SavedWrite { value, expires_at, kind })| {
            let seen = (index > 0).then(VersionVector::default);
            let change = match value.clone() {
                Some(value) => Change::Put { value, expires_at: *expires_at, seen },
                None => Change::Remove { seen },
            };
            (change, kind_of(*kind))
        })
    }
}

/// Losers are kept, because services and clients may read them.
fn writes_of(cell: &Cell<'_>, omitted: Option<Dot>) -> Vec<SavedWrite> {
    let is_write = |sibling: &&Sibling<'_>| {
        sibling.is_candidate() && !sibling.is(Role::Emptied) && Some(sibling.dot) != omitted
    };
    let mut siblings: Vec<&Sibling<'_>> = cell.siblings.iter().filter(is_write).collect();
    // A restore lets the last write win. An earlier score wins here if the later ones have conditions.
    let winner = cell.winner();
    siblings.sort_by_key(|sibling| (Some(sibling.dot) == winner, sibling.stamp, sibling.dot));
    let saved = |sibling: &Sibling<'_>| {
        let (value, expires_at) = match &sibling.content {
            Content::Register(bytes) => (Some(Bytes::copy_from_slice(bytes)), cell.deadline_of(sibling)),
            // A deletion in its place would lose against an earlier write to a collection.
            Content::Expired => (Some(Bytes::new()), Some(0)),
            _ => (None, None),
        };
        let kind = match (sibling.kind(), &value) {
            (Kind::PagedString, Some(header)) if Home::split(Kind::PagedString, header).0.is_some() => {
                STRING_IN_OBJECT
            }
            (kind, _) => kind as u8,
        };
        SavedWrite { value, expires_at, kind }
    };
    siblings.into_iter().map(saved).collect()
}

fn kind_of(number: u8) -> Kind {
    if number == STRING_IN_OBJECT { Kind::PagedString } else { Kind::with_number(number.into()) }
}

fn revision_of(dots: impl Iterator<Item = Dot>) -> u64 {
    dots.filter(|dot| dot.actor == Actor::OF_SHARDS).map(|dot| dot.counter).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use slipring_model::Timestamp;

    use super::*;

    fn change(step: u8, number: u8) -> Change {
        let value = Bytes::from(number.to_string());
        match step {
            0 => Change::Put { value, expires_at: None, seen: None },
            1 => Change::Put { value, expires_at: Some(u64::from(number) + 1), seen: None },
            2 => Change::Remove { seen: None },
            _ => Change::Add(number.into()),
        }
    }

    proptest! {
        /// Three replicas write and merge in any order. New writes of the saved record must then read the same.
        #[test]
        fn restored_cell_has_the_same_value(steps in proptest::collection::vec((0..3_usize, 0..6_u8, 0..9_u8), 0..12)) {
            let changes: Vec<Change> = steps.iter().map(|(_, step, number)| change(*step, *number)).collect();
            let mut cells = [(); 3].map(|()| Cell::default());
            for (counter, ((at, step, number), change)) in (1..).zip(steps.iter().zip(&changes)) {
                let dot = Dot { actor: Actor { assignment: *at as u64 + 1, incarnation: 1 }, counter };
                let (cell, stamp) = (cells[*at].clone(), Timestamp::from_unix_ms(counter));
                cells[*at] = match step {
                    5 => cell.merge(cells[usize::from(*number) % 3].clone()),
                    0 if number % 2 == 0 => cell.changed(change, dot, stamp).with_kind(dot, Kind::Hash),
                    _ => cell.changed(change, dot, stamp),
                };
            }
            let cell = cells.into_iter().reduce(Cell::merge).expect("three");
            let changes: Vec<_> = SavedRecord::of(b"key", &cell).changes().collect();
            let restored = (1..).zip(&changes).fold(Cell::default(), |cell, (counter, (change, kind))| {
                let dot = Dot { actor: Actor::default(), counter };
                cell.changed(change, dot, Timestamp::default()).with_kind(dot, *kind)
            });
            for now_ms in [0, 4, 99] {
                let read = |cell: &Cell<'_>| cell.value(now_ms).map(|value| (value.bytes.into_owned(), value.expires_at, cell.kind()));
                prop_assert_eq!(read(&restored), read(&cell));
            }
        }
    }
}
