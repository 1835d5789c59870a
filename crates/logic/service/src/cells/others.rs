//! Other keys that a request reads and changes.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::Bytes;
use slipring_model::record_name;

use super::declared::reject;
use super::{Cells, Change, Subcells};
use crate::cell::{Kind, Write};

/// The cells of other keys, by the names of their headers.
pub(super) type Others<'c> = BTreeMap<Bytes, Cells<'c>>;

impl<'c> Cells<'c> {
    /// Another key in the footprint of the request. Its value can be read and changed, but it has no values at subkeys.
    ///
    /// The request fails if its footprint does not have the key.
    pub fn other(&mut self, key: &[u8]) -> &mut Self {
        let name = record_name::of_key(key);
        let other = self.beside.as_mut().and_then(|beside| {
            beside.others.get_mut(beside.moved_names.get(&*name).map_or(&*name, |moved| moved))
        });
        let Some(other) = other else {
            reject(
                "used a key that its request has not named; return it in `Footprint::Keys` from `Service::footprint`",
            )
        };
        other.rules = self.rules;
        other.guard = self.guard;
        other
    }
}

/// For the node and its built-in services.
#[doc(hidden)]
impl<'c> Cells<'c> {
    /// The same view, with the headers of other keys by their names.
    #[must_use]
    pub fn with_others(mut self, headers: &'c Subcells<'c>) -> Self {
        let now_ms = self.now_ms;
        let others = headers.iter().map(|(name, header)| (name.clone(), Self::new(header, now_ms)));
        let beside = self.beside.get_or_insert_default();
        beside.others = others.collect();
        for name in beside.others.keys() {
            if let (Some(_), plain) = record_name::split_slot(name) {
                beside.moved_names.insert(name.slice_ref(plain), name.clone());
            }
        }
        self
    }

    /// Whether this key or another one in the footprint is a collection of Redis.
    #[must_use]
    #[inline(always)]
    pub fn has_collection(&self) -> bool {
        if self.kind() != Kind::String {
            return true;
        }
        let Some(beside) = &self.beside else { return false };
        beside.others.values().any(|other| other.kind() != Kind::String)
    }

    /// Takes the changes of other keys, by the names of their headers.
    pub fn take_changes_of_others(&mut self) -> Vec<(Bytes, Change)> {
        self.take_writes_of_others().into_iter().map(|(name, write)| (name, write.change)).collect()
    }

    /// As [`Cells::take_changes_of_others`], with the intents.
    pub fn take_writes_of_others(&mut self) -> Vec<(Bytes, Write)> {
        let others = self.beside.as_mut().map(|beside| take(&mut beside.others)).unwrap_or_default();
        others.into_iter().filter_map(|(name, cells)| Some((name, cells.into_write()?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Cell;
    use super::*;

    #[test]
    fn change_of_another_key_is_taken_or_withdrawn() {
        let (own, other) = (Cell::default(), Subcells::from([(Bytes::from("b"), Cell::default())]));
        let mut cells = Cells::new(&own, 5).with_others(&other);
        assert_eq!(cells.other(b"b").value(), None);
        cells.other(b"b").put("1", Some(9));
        assert!(cells.sets_expiry());
        cells.withdraw();
        assert!(!cells.sets_expiry() && cells.take_changes_of_others().is_empty());
        let mut cells = Cells::new(&own, 5).with_others(&other);
        cells.other(b"b").put("1", None);
        let change = Change::Put { value: "1".into(), expires_at: None, seen: None };
        assert_eq!(cells.take_changes_of_others(), [(Bytes::from("b"), change)]);
        assert_eq!(cells.into_change(), None);
    }
}
