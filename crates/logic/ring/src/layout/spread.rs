//! The number of copies of each bucket, and the table that it uses.
//!
//! Buckets that were created with the same number of copies share a table with that number as its id. A
//! bucket with a changed number, or with a service that some members lack, gets its own table permanently. At first this is a copy of the shared one,
//! with the same replicas and assignments. So only added or removed copies move.
//!
//! Invariant: a bucket starts to use a shared table only at its creation. So the assignments of a bucket's
//! partition form one history, across all tables that it used.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::copies::ON_ALL_NODES;
use slipring_model::{BucketId, limits, planted};

use super::{BucketEntry, Layout, Refused};

/// The id of a table: the number of copies for shared tables, else a number that only one bucket ever has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TableId(pub u32);

impl TableId {
    /// The table that buckets created with this number of copies share.
    #[must_use]
    pub fn shared(copies: u8) -> Self {
        // Larger numbers belong to single buckets.
        Self(if copies == ON_ALL_NODES { 0 } else { u32::from(copies) })
    }

    /// The table of a single bucket.
    #[must_use]
    pub fn own(bucket: BucketId) -> Self {
        Self((u32::from(limits::REPLICAS_MAX) + 1).saturating_add(bucket.0))
    }
}

/// A new number of copies for a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    /// The bucket.
    pub bucket: BucketId,
    /// Copies of each key, as in [`BucketPolicy::replicas`](slipring_model::BucketPolicy).
    pub replicas: u8,
}

impl Spread {
    pub(super) fn is_on_all_nodes(&self) -> bool {
        self.replicas == ON_ALL_NODES
    }
}

impl BucketEntry {
    /// The table with the holders of this bucket, which has the number `id`.
    #[must_use]
    pub fn table(&self, id: BucketId) -> TableId {
        if self.made_with.is_some() { TableId::own(id) } else { TableId::shared(self.policy.replicas) }
    }
}

impl Layout {
    /// The table that a bucket uses.
    #[must_use]
    pub fn table_of(&self, bucket: BucketId) -> Option<TableId> {
        Some(self.buckets.get(&bucket)?.table(bucket))
    }

    /// The tables in use, each with the number of copies that its buckets ask for.
    #[must_use]
    pub fn copies_by_table(&self) -> BTreeMap<TableId, u8> {
        self.buckets.iter().map(|(id, entry)| (entry.table(*id), entry.policy.replicas)).collect()
    }

    /// Sets new numbers of copies. Computes no placement yet.
    pub(super) fn respread(&mut self, spreads: &[Spread]) -> Result<(), Refused> {
        let mut named = BTreeSet::new();
        for spread in spreads {
            if !named.insert(spread.bucket) {
                let twice =
                    format!("bucket {} is named twice; give it one number of copies", spread.bucket.0);
                return Err(Refused::Impossible(twice));
            }
            self.check_not_converting(spread.bucket)?;
            self.respread_one(*spread)?;
        }
        Ok(())
    }

    fn respread_one(&mut self, Spread { bucket, replicas }: Spread) -> Result<(), Refused> {
        let gone = || Refused::Impossible(format!("there is no bucket {}", bucket.0));
        let entry = self.buckets.get_mut(&bucket).ok_or_else(gone)?;
        let before = entry.policy.replicas;
        if before == replicas {
            return Ok(());
        }
        self.leave_shared_table(bucket);
        let entry = self.buckets.get_mut(&bucket).ok_or_else(gone)?;
        entry.policy.replicas = replicas;
        let why = |error| Refused::Impossible(format!("bucket \"{}\": {error}", entry.name));
        entry.policy.validate().map_err(why)?;
        self.copies_before.entry(bucket).or_insert(before);
        Ok(())
    }

    /// Gives a bucket a copy of its shared table, unless it has its own.
    pub(super) fn leave_shared_table(&mut self, bucket: BucketId) {
        let Some(entry) = self.buckets.get_mut(&bucket).filter(|entry| entry.made_with.is_none()) else {
            return;
        };
        // Planted bug: if a bucket's number of copies changes, the new placement applies at once and no data moves.
        let shared = self.tables.get(&entry.table(bucket)).filter(|_| !planted("JumpTables"));
        let table = shared.cloned().unwrap_or_default();
        entry.made_with = Some(entry.policy.replicas);
        self.tables.insert(TableId::own(bucket), table);
    }

    /// Reverts the calls of [`Layout::respread`] since the current moves began. Buckets keep their own
    /// tables.
    pub(super) fn spread_back(&mut self) {
        for (bucket, replicas) in std::mem::take(&mut self.copies_before) {
            if let Some(entry) = self.buckets.get_mut(&bucket) {
                entry.policy.replicas = replicas;
            }
        }
    }
}

#[cfg(test)]
mod tests;
