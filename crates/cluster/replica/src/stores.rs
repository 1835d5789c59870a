//! The storage engines of one node, and the work that waits for them.

use std::ops::RangeInclusive;
use std::sync::Arc;

use slipring_model::bucket::{Durability, EngineKind};
use slipring_model::{BucketId, Error, Position, Room, Space, limits, planted};
use slipring_ring::BucketEntry;
use slipring_storage::{Engine, MetaStore, RecordKey, Write};
use tokio::sync::{Notify, oneshot};

use crate::bucket::Bucket;
use crate::budget::{Budget, Class};
use crate::failure::stored;
use crate::stand_in::StandInStore;
use crate::syncer::{DiskWaits, Syncer, Waiter};

/// The engines, the meta store, and the budget of background work.
pub struct Stores {
    /// The engine for buckets on disk and for hints.
    pub disk: Arc<dyn Engine>,
    /// The engine for buckets in memory.
    pub memory: Arc<dyn Engine>,
    /// The store for facts that no replica can repair.
    pub meta: MetaStore,
    /// Forces writes to disk.
    pub syncer: Syncer,
    /// Limits background work in favour of clients.
    pub budget: Budget,
    /// The writes that this node holds for absent replicas.
    pub stand_in: StandInStore,
    refusal: Notify,
}

impl Stores {
    /// Creates the stores of a node. `background_share` is as in [`Budget::of_this_machine`].
    #[must_use]
    pub fn new(
        (disk, memory): (Arc<dyn Engine>, Arc<dyn Engine>),
        meta: MetaStore,
        waits: DiskWaits,
        background_share: u32,
    ) -> Self {
        let (syncer, budget) = (Syncer::new(waits), Budget::of_this_machine(background_share));
        Self { disk, memory, meta, syncer, budget, stand_in: StandInStore::default(), refusal: Notify::new() }
    }

    /// The engine for a kind of bucket.
    #[must_use]
    pub fn engine(&self, kind: EngineKind) -> &Arc<dyn Engine> {
        match kind {
            EngineKind::Disk => &self.disk,
            EngineKind::Memory => &self.memory,
        }
    }

    /// Opens a bucket of the layout on its engine, with `1 << bits` partitions.
    ///
    /// The last clean shutdown leaves the number of its keys, which is valid for one start. Without that number, the
    /// node counts the keys in the background.
    ///
    /// # Errors
    /// The engine or the meta store cannot be read.
    pub fn open(&self, id: BucketId, entry: &BucketEntry, bits: u8) -> Result<Bucket, Error> {
        let engine = Arc::clone(self.engine(entry.policy.engine));
        let bucket = Bucket::open(id, entry.name.clone(), entry.policy.clone(), engine, bits)?;
        let name = count_name(id);
        if let Some(count) = self.meta.get(&name).map_err(stored)?.filter(|count| !count.is_empty()) {
            if !bucket.is_counted() {
                bucket.restore_count(&count);
            }
            self.meta.put(&[(&name, &[])]).map_err(stored)?;
        }
        Ok(bucket)
    }

    /// Stores the number of keys of a bucket for the next start.
    pub fn keep_count(&self, bucket: &Bucket) {
        // The next start needs no count of an empty bucket.
        if bucket.holds_any() == Ok(false) {
            return;
        }
        let Some(count) = bucket.saved_count().filter(|_| bucket.policy.engine == EngineKind::Disk) else {
            return;
        };
        if let Err(error) = self.meta.put(&[(&count_name(bucket.id), &count)]) {
            tracing::debug!(%error, "cannot store the number of keys; the next start counts them again");
        }
    }

    /// Queues a request until its writes are as durable as their bucket promises. Returns `false` if they are durable
    /// already.
    #[must_use]
    pub fn must_wait(&self, bucket: &Bucket, waiter: impl FnOnce() -> Waiter) -> bool {
        // Planted bug: a node acknowledges a write before the sync that its bucket promises.
        let must_wait = bucket.policy.durability == Durability::Fsync && !planted("AckBeforeSync");
        if must_wait {
            self.syncer.wait(waiter());
        }
        must_wait
    }

    /// Returns once all writes of a client's task are as durable as the bucket promises.
    ///
    /// # Errors
    /// `Unavailable`: the sync to disk failed.
    pub async fn durable(&self, bucket: &Bucket) -> Result<(), Error> {
        if bucket.policy.durability != Durability::Fsync {
            return Ok(());
        }
        self.synced(Waiter::Client).await
    }

    /// Returns once all writes up to now are on disk. It waits for the next sync that a client or the interval causes.
    ///
    /// # Errors
    /// `Unavailable`: the sync to disk failed.
    pub async fn next_sync(&self) -> Result<(), Error> {
        self.synced(Waiter::Background).await
    }

    /// As [`Stores::next_sync`], but it causes that sync.
    ///
    /// # Errors
    /// `Unavailable`: the sync to disk failed.
    pub async fn sync_now(&self) -> Result<(), Error> {
        self.synced(Waiter::Client).await
    }

    /// Returns once the unlogged writes up to now are on disk too. That takes a flush, so the caller must hold no lock.
    ///
    /// # Errors
    /// The flush has failed.
    pub async fn make_durable(&self) -> Result<(), Error> {
        let disk = Arc::clone(&self.disk);
        self.syncer.on_disk(move || disk.make_durable()).await.map_err(stored)
    }

    async fn synced(&self, waiter: impl FnOnce(oneshot::Sender<()>) -> Waiter) -> Result<(), Error> {
        let (done, is_done) = oneshot::channel();
        self.syncer.wait(waiter(done));
        is_done.await.map_err(|_| Error::unavailable("the writes could not be forced to disk"))
    }

    /// Removes the records of a range that no request uses any more, in pieces, for as long as `goes_on` says so.
    ///
    /// # Errors
    /// The engine has failed. Some records may be gone.
    pub async fn remove_range(
        &self,
        kind: EngineKind,
        (bucket, range): (BucketId, RangeInclusive<Position>),
        goes_on: impl Fn() -> bool,
    ) -> Result<(), Error> {
        let mut next = Some(*range.start());
        while let Some(from) = next.filter(|_| goes_on()) {
            let piece = || remove_some(self.engine(kind).as_ref(), bucket, from..=*range.end());
            next = self.budget.run(Class::Upkeep, piece).await?;
        }
        Ok(())
    }

    /// Notes that a store has refused a write, so that the node soon checks its free space.
    pub fn note_refusal(&self) {
        self.refusal.notify_one();
    }

    /// Returns when a store has refused a write.
    pub async fn refused(&self) {
        self.refusal.notified().await;
    }

    /// The free space on disk and in memory.
    #[must_use]
    pub fn spaces(&self) -> (Space, Space) {
        (self.disk.space(), self.memory.space())
    }

    /// The reason why this node refuses writes that need more space, or `None` if it accepts them.
    #[must_use]
    pub fn why_reads_only(&self) -> Option<String> {
        let disk = self.disk.space();
        let left = format!("{} MiB are free, {} MiB are reserved", disk.free >> 20, disk.reserve >> 20);
        match disk.room {
            Room::Ample => None,
            Room::Scarce => {
                Some(format!("the disk has little room, so this node accepts only deletions: {left}"))
            }
            Room::Spent => Some(format!("the disk is full, so this node accepts no writes: {left}")),
        }
    }
}

/// Removes the first records of a range. Returns the position at which more may follow.
fn remove_some(
    engine: &dyn Engine,
    bucket: BucketId,
    range: RangeInclusive<Position>,
) -> Result<Option<Position>, Error> {
    let mut found = Vec::new();
    let visit = &mut |position, key: &[u8], _: Option<&[u8]>| {
        found.push((position, key.to_vec()));
        found.len() < limits::SCAN_PIECE_RECORDS
    };
    engine.scan(bucket, range, None, visit).map_err(stored)?;
    let removals = found
        .iter()
        .map(|(position, key)| Write { at: RecordKey { bucket, position: *position, key }, record: None });
    if !found.is_empty() {
        engine.apply(&removals.collect::<Vec<_>>()).map_err(stored)?;
    }
    Ok(found.last().filter(|_| found.len() == limits::SCAN_PIECE_RECORDS).map(|(position, _)| *position))
}

/// The name under which the meta store keeps the number of a bucket's keys.
fn count_name(bucket: BucketId) -> String {
    format!("stock/{}", bucket.0)
}
