//! Sums of members that have arrived before the header of their write.
//!
//! Such a sum has replaced the one that the header covers. If a clearing covered only the header's context, no replica would know the
//! baseline, and all earlier increments would return. So a clearing covers these sums too.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::VersionVector;
use slipring_service::{Cell, Content};

/// The most keys of one partition. A header usually follows its members within a batch.
const KEYS_MAX: usize = 1024;

/// The dots of the early sums, by the names of their headers.
#[derive(Clone, Default)]
pub(super) struct EarlySums(BTreeMap<Bytes, VersionVector>);

impl EarlySums {
    pub(super) fn note_member(&mut self, key: &[u8], header: &Cell<'_>, member: &Cell<'_>) {
        for sum in member.siblings.iter().filter(|sibling| matches!(sibling.content, Content::Sum(_))) {
            if !header.context.covers(sum.dot) {
                if self.0.len() >= KEYS_MAX && !self.0.contains_key(key) {
                    self.0.pop_first();
                }
                self.0.entry(Bytes::copy_from_slice(key)).or_default().add(sum.dot);
            }
        }
    }

    #[inline]
    pub(super) fn note_header(&mut self, key: &[u8], record: &[u8]) {
        if let Some(sums) = self.0.get(key)
            && Cell::decode(record).is_ok_and(|header| header.context.descends(sums))
        {
            self.0.remove(key);
        }
    }

    /// The sums that a clearing of this header must cover. The creation of an absent key covers none.
    pub(super) fn under(&self, key: &[u8], header: &Cell<'_>) -> Option<&VersionVector> {
        let had_value = || header.siblings.iter().any(|sibling| sibling.content != Content::Tombstone);
        self.0.get(key).filter(|_| had_value())
    }
}
