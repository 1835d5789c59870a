//! The records of some buckets at one moment, and a step to a later one.
//!
//! The store has exactly what the logs have. Writes that only a ledger has lie over it, because their entries will refer to the stored
//! versions.
//!
//! Invariant: a view contains all writes of a transaction, or none.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{BucketId, Error, Position, record_name};
use slipring_security::Secret;
use slipring_service::SavedRecord;
use slipring_wire::ShardedBucket;

use crate::splices::{self, is_splice};
use crate::store::{Changes, Place, Store};
use crate::transactions::{Addition, additions, is_bookkeeping};
use crate::view::View;

static NO_CHANGES: Changes = Changes::new();

/// The records of some buckets.
pub struct Snapshot {
    store: Store,
    /// The names of the flush marks and of the lines of ledgers.
    bookkeeping: BTreeSet<(BucketId, Bytes)>,
    overlay: Overlay,
}

/// What the bookkeeping adds to the stored records.
#[derive(Default)]
pub(crate) struct Overlay {
    pub(crate) records: Changes,
    /// For each shard with a flush: its keys up to this revision are deleted.
    flushed_until: BTreeMap<(ShardedBucket, u8), u64>,
}

/// The changes that lead a snapshot to a later moment.
pub struct Step {
    changes: Changes,
    overlay: Overlay,
    /// Whether that moment has every write that was acknowledged before the step was asked for.
    pub is_latest: bool,
}

impl Overlay {
    pub(crate) fn is_flushed(&self, place: Place, header: &SavedRecord) -> bool {
        self.flushed_until.iter().any(|((bucket, shard), until)| {
            bucket.id == place.bucket
                && place.position.shard(bucket.shards) == *shard
                && (1..=*until).contains(&header.revision)
        })
    }
}

impl Snapshot {
    /// A snapshot without records. With a secret, its file is encrypted.
    #[must_use]
    pub fn new(secret: Option<Secret>) -> Self {
        Self { store: Store::new(secret), bookkeeping: BTreeSet::new(), overlay: Overlay::default() }
    }

    /// Adds whole records with distinct names.
    ///
    /// # Errors
    /// The temporary file has failed.
    pub fn load(&mut self, bucket: BucketId, records: &[SavedRecord]) -> Result<(), Error> {
        let mut placed: Vec<_> =
            records.iter().map(|record| (Place::of(bucket, &record.name), record)).collect();
        placed.sort_by_key(|(place, _)| *place);
        self.write(placed.into_iter())
    }

    /// Its keys.
    #[must_use]
    pub fn view(&self) -> View<'_> {
        View { store: &self.store, changes: &NO_CHANGES, overlay: &self.overlay }
    }

    /// Its keys after a step.
    #[must_use]
    pub fn view_after<'s>(&'s self, step: &'s Step) -> View<'s> {
        View { store: &self.store, changes: &step.changes, overlay: &step.overlay }
    }

    /// Takes a step that its feed has given.
    ///
    /// # Errors
    /// The temporary file has failed.
    pub fn apply(&mut self, step: Step) -> Result<(), Error> {
        self.overlay = step.overlay;
        self.write_changes(&step.changes)
    }

    /// The names of the headers that a step may change, besides those that [`Self::flushes`] deletes.
    #[must_use]
    pub fn changed_keys(&self, step: &Step) -> BTreeSet<(BucketId, Bytes)> {
        let all = self.layers_of(step).into_iter().flat_map(Changes::keys);
        all.filter(|(_, name)| record_name::is_key(name))
            .map(|(place, name)| (place.bucket, name.clone()))
            .collect()
    }

    /// The positions of each shard of a bucket whose earlier keys a step deletes.
    #[must_use]
    pub fn flushes(&self, step: &Step, bucket: ShardedBucket) -> Vec<RangeInclusive<Position>> {
        let is_flushed = |shard: &u8| {
            step.overlay.flushed_until.get(&(bucket, *shard))
                > self.overlay.flushed_until.get(&(bucket, *shard))
        };
        (0..bucket.shards).filter(is_flushed).map(|shard| Position::of_shard(shard, bucket.shards)).collect()
    }

    /// The records in which the views before and after a step may differ.
    pub(crate) fn layers_of<'s>(&'s self, step: &'s Step) -> [&'s Changes; 3] {
        [&self.overlay.records, &step.changes, &step.overlay.records]
    }

    /// Adds a record of a log to the changes before it.
    pub(crate) fn add(&self, changes: &mut Changes, place: Place, record: SavedRecord) -> Result<(), Error> {
        let key = (place, record.name.clone());
        let earlier = match changes.remove(&key) {
            None if is_splice(&record) => self.store.get(place, &record.name)?,
            earlier => earlier,
        };
        changes.insert(key, splices::apply(earlier, record));
        Ok(())
    }

    pub(crate) fn write_changes(&mut self, changes: &Changes) -> Result<(), Error> {
        self.write(changes.iter().map(|((place, _), record)| (*place, record)))
    }

    /// `changes` must end at one time in all shards of each bucket.
    pub(crate) fn step(
        &self,
        changes: Changes,
        buckets: &[ShardedBucket],
        is_latest: bool,
    ) -> Result<Step, Error> {
        let mut overlay = Overlay::default();
        let mut names = self.bookkeeping.clone();
        let changed = changes.keys().filter(|(_, name)| is_bookkeeping(name));
        names.extend(changed.map(|(place, name)| (place.bucket, name.clone())));
        let view = View { store: &self.store, changes: &changes, overlay: &Overlay::default() };
        for bucket in buckets {
            let mut bookkeeping = Vec::new();
            for (_, name) in names.iter().filter(|(id, _)| *id == bucket.id) {
                bookkeeping.extend(view.record(bucket.id, name)?);
            }
            for Addition { within, flushed_until, records } in additions(bookkeeping.into_iter())? {
                if let Some(until) = flushed_until {
                    overlay.flushed_until.insert((*bucket, within.shard(bucket.shards)), until);
                }
                for record in records {
                    overlay.records.insert((Place::of(bucket.id, &record.name), record.name.clone()), record);
                }
            }
        }
        Ok(Step { changes, overlay, is_latest })
    }

    fn write<'r>(&mut self, records: impl Iterator<Item = (Place, &'r SavedRecord)>) -> Result<(), Error> {
        self.store.write(records.inspect(|(place, record)| {
            if place.is_object && is_bookkeeping(&record.name) {
                let name = (place.bucket, record.name.clone());
                if record.writes.is_empty() {
                    self.bookkeeping.remove(&name);
                } else {
                    self.bookkeeping.insert(name);
                }
            }
        }))
    }
}

impl Step {
    /// Whether the logs have no change in it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}
