//! Sums of members that have arrived before the header of their write.
//!
//! Such a sum has replaced the one that the header covers. If a clearing covered only the header's context, no replica would know the
//! baseline, and all earlier increments would return. So a clearing covers these sums too. After a start, the count of keys finds them again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_model::{Error, Position, VersionVector, limits, record_name};
use slipring_service::{Cell, Content, Kind};

use crate::bucket::{Partition, QuorumReplica, decode};
use crate::failure::stored;

/// The most keys of one partition. A header usually follows its members within a batch.
const KEYS_MAX: usize = 1024;

/// Most partitions never have any.
#[derive(Clone, Default)]
pub(crate) struct EarlySums(Option<Box<Keys>>);

#[derive(Clone, Default)]
struct Keys {
    /// By the names of their headers.
    dots: BTreeMap<Bytes, VersionVector>,
    /// The large keys that were searched ahead of the count. Merges keep their dots current.
    searched: BTreeSet<Bytes>,
}

impl QuorumReplica {
    /// Finds the early sums of a key that may be cleared next, unless the count has found all.
    #[inline]
    pub(crate) fn find_early_sums(
        &self,
        partition: &mut Partition,
        key: &[u8],
        is_alone: bool,
    ) -> Result<(), Error> {
        if partition.uncounted.is_none() || !partition.merges(is_alone) {
            return Ok(());
        }
        partition.quorum.early_sums.search(self, key)
    }
}

impl EarlySums {
    #[cold]
    fn search(&mut self, bucket: &QuorumReplica, key: &[u8]) -> Result<(), Error> {
        let position = Position::of(key);
        let Some(record) = bucket.cell(position, key)? else { return Ok(()) };
        let Ok(header) = Cell::decode(&record) else { return Ok(()) };
        let is_searched = self.0.as_ref().is_some_and(|keys| keys.searched.contains(key));
        if header.cleared().is_none() || header.kind() == Kind::Set || is_searched {
            return Ok(());
        }
        let mut visited = 0;
        let visit = &mut |_, name: &[u8], record: Option<&[u8]>| {
            visited += 1;
            if record_name::split(name).0 == key
                && let Ok(member) = decode(record)
            {
                self.note_member(key, &header, &member);
            }
            true
        };
        bucket.engine.scan(bucket.id, position.of_cells(), None, visit).map_err(stored)?;
        if visited > limits::SCAN_PIECE_RECORDS {
            let searched = &mut self.0.get_or_insert_default().searched;
            if searched.len() < KEYS_MAX {
                searched.insert(Bytes::copy_from_slice(key));
            }
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|keys| keys.dots.is_empty())
    }

    pub(crate) fn note_member(&mut self, key: &[u8], header: &Cell<'_>, member: &Cell<'_>) {
        for sum in member.siblings.iter().filter(|sibling| matches!(sibling.content, Content::Sum(_))) {
            if !header.context.covers(sum.dot) {
                let keys = self.0.get_or_insert_default();
                if keys.dots.len() >= KEYS_MAX && !keys.dots.contains_key(key) {
                    keys.dots.pop_first();
                }
                keys.dots.entry(Bytes::copy_from_slice(key)).or_default().add(sum.dot);
            }
        }
    }

    #[inline]
    pub(super) fn note_header(&mut self, key: &[u8], record: &[u8]) {
        if let Some(keys) = &mut self.0
            && let Some(sums) = keys.dots.get(key)
            && Cell::decode(record).is_ok_and(|header| header.context.descends(sums))
        {
            keys.dots.remove(key);
        }
    }

    /// The sums that a clearing of this header must cover. The creation of an absent key covers none.
    pub(crate) fn under(&self, key: &[u8], header: &Cell<'_>) -> Option<&VersionVector> {
        let had_value = || header.siblings.iter().any(|sibling| sibling.content != Content::Tombstone);
        self.0.as_ref()?.dots.get(key).filter(|_| had_value())
    }
}
