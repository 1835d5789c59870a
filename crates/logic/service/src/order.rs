//! The order of the cells of a key, and the other rules of a service for its cells.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cell::{Cell, Sibling, Value, ValueKind};

/// The place of a cell in the order of its key: the sort key, and the subkey.
pub type Place = (Bytes, Bytes);

/// Asks for the first cells of a key, in the order of their sort keys. Equal ones are in the order of their subkeys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Search {
    /// The first sort key. The search begins with the first cell if it is empty.
    pub from: Bytes,
    /// The largest number of cells, at most 10,000.
    pub limit: usize,
}

/// The cells that the replicas have named in answer to a search.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// Their subkeys.
    pub subkeys: Vec<Bytes>,
    /// The place up to which no cell is missing. `None` if the list has all cells from the start of the search.
    pub until: Option<Place>,
}

/// The rules of a service for its cells, without its types.
pub trait Rules: Send + Sync {
    /// See [`Service::merge`](crate::Service::merge).
    fn merged(&self, one: &[u8], other: &[u8]) -> Option<Vec<u8>>;

    /// See [`Service::READS_SIBLINGS`](crate::Service::READS_SIBLINGS).
    fn reads_siblings(&self) -> bool {
        false
    }

    /// See [`Service::sort_key`](crate::Service::sort_key).
    fn sort_key_of(&self, subkey: &[u8], value: &[u8]) -> Option<Bytes>;
}

/// The value of a cell at `now_ms`. Concurrent values are merged if the service has a rule for that.
#[must_use]
#[inline]
pub fn value_of<'c>(cell: &'c Cell<'_>, now_ms: u64, rules: Option<&dyn Rules>) -> Option<Value<'c>> {
    match rules.filter(|_| cell.siblings.len() > 1 && cell.candidates() > 1) {
        None => cell.value(now_ms),
        Some(rules) => merged_value(cell, now_ms, rules),
    }
}

fn merged_value<'c>(cell: &'c Cell<'_>, now_ms: u64, rules: &dyn Rules) -> Option<Value<'c>> {
    let Some(union) = Union::of(cell, now_ms, rules) else { return cell.value(now_ms) };
    // The longest TTL wins, as it does among concurrent changes of a TTL.
    let expires_at =
        union.parts.iter().map(|part| cell.deadline_of(part)).try_fold(0, |last, at| Some(at?.max(last)));
    Some(Value { bytes: Cow::Owned(union.bytes), expires_at, kind: ValueKind::Register })
}

/// The concurrent values of a cell that its service merges.
pub(crate) struct Union<'c> {
    bytes: Vec<u8>,
    /// The writes that it contains.
    pub(crate) parts: Vec<&'c Sibling<'c>>,
}

impl<'c> Union<'c> {
    /// The winning value with all others that merge with it. If the winner is a deletion or has expired, all values must merge.
    pub(crate) fn of(cell: &'c Cell<'_>, now_ms: u64, rules: &dyn Rules) -> Option<Self> {
        let mut values: Vec<_> = cell.registers(now_ms).collect();
        let winner = cell.winner();
        values.sort_by_key(|(write, _)| Some(write.dot) != winner);
        let (&(first, first_bytes), others) = values.split_first()?;
        let mut parts = vec![first];
        if others.is_empty() {
            return Some(Self { bytes: rules.merged(first_bytes, first_bytes)?, parts });
        }
        let mut bytes: Option<Vec<u8>> = None;
        for &(write, value) in others {
            match rules.merged(bytes.as_deref().unwrap_or(first_bytes), value) {
                Some(merged) => {
                    bytes = Some(merged);
                    parts.push(write);
                }
                None if Some(first.dot) == winner => {}
                None => return None,
            }
        }
        Some(Self { bytes: bytes?, parts })
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::{Actor, Dot, Timestamp};

    use super::*;
    use crate::Change;

    /// Keeps the greater value.
    struct Greatest;

    impl Rules for Greatest {
        fn merged(&self, one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
            Some(one.max(other).to_vec())
        }

        fn sort_key_of(&self, _: &[u8], _: &[u8]) -> Option<Bytes> {
            None
        }
    }

    fn cell(by: u64, change: &Change) -> Cell<'_> {
        let dot = Dot { actor: Actor { assignment: by, incarnation: 1 }, counter: 1 };
        Cell::default().changed(change, dot, Timestamp(by))
    }

    #[test]
    fn concurrent_values_follow_the_rule_of_their_service() {
        let put = |value: &'static str| Change::Put { value: value.into(), expires_at: None, seen: None };
        let (nine, seven, gone) = (put("9"), put("7"), Change::Remove { seen: None });
        let value = |cell: &Cell<'_>, rules| value_of(cell, 0, rules).map(|value| value.bytes.into_owned());
        let both = cell(1, &nine).merge(cell(2, &seven));
        assert_eq!(value(&both, None), Some(b"7".to_vec()), "the latest");
        assert_eq!(value(&both, Some(&Greatest)), Some(b"9".to_vec()));
        let deleted = cell(1, &nine).merge(cell(2, &gone));
        assert_eq!(value(&deleted, None), None);
        assert_eq!(value(&deleted, Some(&Greatest)), Some(b"9".to_vec()), "the deletion had not seen it");
        assert_eq!(value(&cell(1, &gone), Some(&Greatest)), None);
    }
}
