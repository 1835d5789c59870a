//! Hints: notes that a peer lacks a key, and their delivery. The storage engines keep them beside the data.
//!
//! The number of hints per target is limited. Keys without room are left to the exchange, which compares whole
//! partitions.
//!
//! Invariant: a hint is removed only if its key was read after the last write that its replica has missed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::bucket::OnFull;
use slipring_model::{BucketId, Error, NodeId, Position, Room, limits, planted};
use slipring_replica::{BucketView, Class, PIECE_RECORDS, View, is_damage, stored};
use slipring_replication::{HINTS, Hint};
use slipring_requests::{HintSink, LocalNode};
use slipring_storage::{Engine, RecordKey, Write};
use slipring_tasks::{coarse_sleep, join_all, lock, lock_unless_crowded, warn_limited};
use slipring_wire::Store;
use tokio::sync::Notify;

use crate::anti_entropy::AntiEntropy;
use crate::in_sync::SyncTracker;
use crate::metrics::RepairMetrics;

/// The maximum number of hints on their way to one peer.
const DELIVERY_WINDOW: usize = PIECE_RECORDS;
/// The hints of one piece of work. Each costs as much as a write, and clients wait while either node works on them.
const PIECE_HINTS: usize = 8;
/// The pause after a failed delivery.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The hints of one node.
pub(crate) struct Hints {
    local: LocalNode,
    in_sync: Arc<SyncTracker>,
    anti_entropy: Arc<AntiEntropy>,
    metrics: RepairMetrics,
    log: HintLog,
    wake: Notify,
}

/// The number of hints per target. The hints themselves are in the engines.
#[derive(Default)]
struct HintLog {
    counts: Mutex<BTreeMap<NodeId, u64>>,
    /// Their sum. The lock of the counts is held while the disk writes, and metrics must not wait for that.
    total: AtomicU64,
    /// The records of the hints in delivery, except those that were stored again since. Locked after the counts.
    in_delivery: Mutex<BTreeSet<Vec<u8>>>,
}

/// A hint, and the place of its record.
struct Stored {
    position: Position,
    key: Vec<u8>,
    hint: Hint,
}

impl Stored {
    fn at(&self) -> RecordKey<'_> {
        RecordKey { bucket: HINTS, position: self.position, key: &self.key }
    }
}

impl HintLog {
    /// The number of hints for `target`.
    fn count(&self, target: NodeId) -> u64 {
        lock(&self.counts).get(&target).copied().unwrap_or(0)
    }

    /// Counts the hints that some engines hold.
    fn recount<'e>(&self, engines: impl IntoIterator<Item = &'e dyn Engine>) -> Result<(), Error> {
        let mut counts = lock(&self.counts);
        counts.clear();
        let count = &mut |_, key: &[u8], _: Option<&[u8]>| {
            if let Some(hint) = Hint::from_record_key(key) {
                *counts.entry(hint.target).or_default() += 1;
            }
            true
        };
        let all = Position(0)..=Position(u64::MAX);
        let scanned = engines.into_iter().try_for_each(|engine| engine.scan(HINTS, all.clone(), None, count));
        self.total.store(counts.values().sum(), Ordering::Relaxed);
        scanned.map_err(stored)
    }

    /// Stores a hint if there is room. Returns whether the hint is stored now.
    fn add(&self, engine: &dyn Engine, target: NodeId, bucket: BucketId, key: &[u8]) -> Result<bool, Error> {
        let key = Hint::record_key(target, bucket, key);
        let at = RecordKey { bucket: HINTS, position: Hint::position(target, &key), key: &key };
        let Some(mut counts) = lock_unless_crowded(&self.counts) else { return Ok(false) };
        let count = counts.entry(target).or_default();
        // A delivery may have read the key before this write.
        // Planted bug: a delivered hint is removed although its replica has missed another write since.
        if !planted("RemoveRenewedHint") {
            self.in_delivery.lock().remove(&key);
        }
        let mut is_known = false;
        engine.read(at, &mut |record| is_known = record.is_some()).map_err(stored)?;
        let has_room = engine.room(key.len() as u64) == Room::Ample;
        if is_known || *count >= limits::HINTS_PER_TARGET_MAX as u64 || !has_room {
            return Ok(is_known);
        }
        engine.apply(&[Write { at, record: Some(&[1]) }]).map_err(stored)?;
        *count += 1;
        self.total.fetch_add(1, Ordering::Relaxed);
        Ok(true)
    }

    /// Removes delivered hints for `target` in one batch, except those that were stored again. Returns their number.
    fn remove(&self, engine: &dyn Engine, target: NodeId, hints: &[Stored]) -> Result<u64, Error> {
        let mut counts = lock(&self.counts);
        let delivered = std::mem::take(&mut *self.in_delivery.lock());
        let hints = hints.iter().filter(|hint| delivered.contains(&hint.key));
        let removals: Vec<_> = hints.map(|hint| Write { at: hint.at(), record: None }).collect();
        if removals.is_empty() {
            return Ok(0);
        }
        engine.apply(&removals).map_err(stored)?;
        let count = counts.entry(target).or_default();
        let removed = (removals.len() as u64).min(*count);
        *count -= removed;
        self.total.fetch_sub(removed, Ordering::Relaxed);
        Ok(removed)
    }

    /// Begins the delivery of the next hints for `target`. A search from the begin would pass all hints that were removed a short time ago.
    fn next(
        &self,
        engine: &dyn Engine,
        target: NodeId,
        after: Option<&Stored>,
    ) -> Result<Vec<Stored>, Error> {
        let (mut hints, after) = (Vec::new(), after.map(|hint| (hint.position, &*hint.key)));
        engine
            .scan(HINTS, Hint::positions(target), after, &mut |position, key, _| {
                let hint = Hint::from_record_key(key).filter(|hint| hint.target == target);
                hints.extend(hint.map(|hint| Stored { position, key: key.to_vec(), hint }));
                hints.len() < DELIVERY_WINDOW
            })
            .map_err(stored)?;
        *self.in_delivery.lock() = hints.iter().map(|hint| hint.key.clone()).collect();
        Ok(hints)
    }
}

impl HintSink for Hints {
    fn keep(&self, target: NodeId, bucket: BucketId, key: &Bytes) {
        let view = self.local.view();
        let Some(bucket) = view.bucket(bucket) else { return };
        // The caller may be the timer of all requests, which must not wait for a hung disk.
        let added = match self.local.peering.stalls.is_disk_hung() {
            true => Ok(false),
            false => self.log.add(bucket.bucket.engine.as_ref(), target, bucket.bucket.id, key),
        };
        match added {
            Ok(true) => drop(self.metrics.hints_stored.inc()),
            Ok(false) => {
                self.metrics.hints_overflowed.inc();
                warn_limited!(peer = %target.short(), "a hint has no room; the exchange will repair the replica");
                self.in_sync.peer_connected(target);
            }
            Err(error) => {
                self.metrics.hints_overflowed.inc();
                warn_limited!(%error, "a hint could not be stored; the exchange will repair the replica");
                self.in_sync.peer_connected(target);
            }
        }
        self.wake();
    }
}

impl Hints {
    /// Opens the hints of a node and counts those on disk.
    pub(crate) fn open(
        local: LocalNode,
        in_sync: Arc<SyncTracker>,
        anti_entropy: Arc<AntiEntropy>,
        metrics: RepairMetrics,
    ) -> Result<Self, Error> {
        let log = HintLog::default();
        match log.recount([local.stores.disk.as_ref()]) {
            // A start is followed by a comparison with each peer, which needs no hints.
            Err(error) if is_damage(&error) => warn_limited!(%error, "some hints cannot be read"),
            counted => counted?,
        }
        Ok(Self { local, in_sync, anti_entropy, metrics, log, wake: Notify::new() })
    }

    /// Starts a delivery soon, because a peer can be reached.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// The number of hints for all targets.
    pub(crate) fn total(&self) -> u64 {
        self.log.total.load(Ordering::Relaxed)
    }

    /// The replicas for which this node keeps a hint of a record.
    pub(crate) fn targets_of(&self, bucket: &BucketView, name: &[u8]) -> Vec<NodeId> {
        let mut targets: Vec<NodeId> = lock(&self.log.counts).keys().copied().collect();
        targets.retain(|target| {
            let (key, mut is_known) = (Hint::record_key(*target, bucket.bucket.id, name), false);
            let at = RecordKey { bucket: HINTS, position: Hint::position(*target, &key), key: &key };
            bucket.bucket.engine.read(at, &mut |record| is_known = record.is_some()).is_ok() && is_known
        });
        targets
    }

    /// Counts the hints again, because the disk has dropped some. The caller must compare with all peers.
    pub(crate) fn recount(&self) -> Result<(), Error> {
        self.log.recount([&self.local.stores.disk, &self.local.stores.memory].map(Arc::as_ref))
    }

    /// Delivers hints to connected peers, until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = coarse_sleep(RETRY_AFTER) => {}
            }
            let targets: Vec<NodeId> = lock(&self.log.counts).keys().copied().collect();
            for target in targets {
                for engine in [&self.local.stores.disk, &self.local.stores.memory] {
                    self.deliver(target, engine).await;
                }
            }
        }
    }

    /// Passes once over the hints for a target, or until a delivery fails.
    async fn deliver(&self, target: NodeId, engine: &Arc<dyn Engine>) {
        let peering = &self.local.peering;
        // If the target is no longer a member, its hints have no use and are removed.
        let is_gone = || !self.local.view().layout.nodes().contains_key(&target);
        let mut last = None;
        while self.log.count(target) > 0 && (peering.is_reachable(target) || is_gone()) && peering.may_serve()
        {
            let next = || self.log.next(engine.as_ref(), target, last.as_ref());
            let hints = match self.local.stores.budget.run(Class::Asked, next).await {
                Ok(hints) if !hints.is_empty() => hints,
                Ok(_) => return,
                Err(error) => return warn_limited!(%error, "hints could not be read"),
            };
            let pieces = hints.chunks(PIECE_HINTS).map(|piece| self.deliver_piece(target, piece));
            let delivered = join_all(pieces).await.concat();
            let mut done: Vec<_> = hints
                .into_iter()
                .zip(&delivered)
                .filter_map(|(hint, is_done)| is_done.then_some(hint))
                .collect();
            if done.is_empty() {
                return;
            }
            match self.log.remove(engine.as_ref(), target, &done) {
                Ok(removed) => drop(self.metrics.hints_delivered.inc_by(removed)),
                Err(error) => return warn_limited!(%error, "delivered hints could not be removed"),
            }
            if delivered.contains(&false) {
                return;
            }
            last = done.pop();
        }
    }

    /// Sends the target the current cells of some keys. Returns for each hint whether the target holds the cell, or the hint no
    /// longer has a use.
    async fn deliver_piece(&self, target: NodeId, hints: &[Stored]) -> Vec<bool> {
        let LocalNode { peering, stores, timeouts, .. } = &self.local;
        let view = self.local.view();
        let read = || hints.iter().map(|stored| delivery_of(&view, &stored.hint)).collect::<Vec<_>>();
        let deliver = async |delivery| match delivery {
            Delivery::Needless => true,
            Delivery::Send(message) => peering.ask::<Store>(target, message, timeouts.request).await.is_ok(),
            Delivery::Compare(bucket, at) => {
                self.anti_entropy.exchange_range(&view, (target, Class::Asked), bucket, at..=at).await
                    == Ok(true)
            }
            Delivery::Unread(error) => {
                warn_limited!(%error, "the cell of a hint could not be read; the exchange will send it");
                self.in_sync.peer_connected(target);
                true
            }
        };
        join_all(stores.budget.run(Class::Asked, read).await.into_iter().map(deliver)).await
    }
}

/// The way in which a hint is delivered.
enum Delivery<'v> {
    /// The hint no longer has a use.
    Needless,
    Send(Store),
    /// In a cache, either replica may have evicted the newer value. A comparison handles that.
    Compare(&'v BucketView, Position),
    Unread(Error),
}

fn delivery_of<'v>(view: &'v View, hint: &Hint) -> Delivery<'v> {
    let position = Position::of(&hint.key);
    let Some((bucket, place)) = view.place(hint.bucket, position) else { return Delivery::Needless };
    // If this node no longer holds the partition, it must not send its copy: the other replicas may have deleted
    // the key since.
    if place.mine.is_none() || place.members().all(|node| node != hint.target) {
        return Delivery::Needless;
    }
    if bucket.bucket.policy.on_full == OnFull::Evict {
        return Delivery::Compare(bucket, position);
    }
    let key = Bytes::copy_from_slice(&hint.key);
    match bucket.bucket.cell(position, &key) {
        Ok(Some(cell)) => Delivery::Send(Store { bucket: hint.bucket, epoch: view.epoch(), key, cell }),
        Ok(None) => Delivery::Needless,
        Err(error) => Delivery::Unread(error),
    }
}

#[cfg(test)]
mod tests {
    use slipring_storage::MemoryEngine;

    use super::*;

    #[test]
    fn one_pass_finds_each_hint_once() {
        let (log, engine, target, other) =
            (HintLog::default(), MemoryEngine::new(), NodeId([1; 32]), NodeId([2; 32]));
        for (key, target) in (0..100).flat_map(|key| [(key, target), (key, other)]) {
            assert_eq!(log.add(&engine, target, BucketId(0), &[key]), Ok(true));
        }
        let (mut all, mut next) = (Vec::new(), log.next(&engine, target, None).expect("read"));
        while !next.is_empty() && all.len() <= 100 {
            all.append(&mut next);
            next = log.next(&engine, target, all.last()).expect("read");
        }
        assert_eq!(all.len(), 100);
        while log.count(target) > 0 {
            let next = log.next(&engine, target, None).expect("read");
            assert_eq!(log.remove(&engine, target, &next), Ok(next.len() as u64));
        }
        assert!(log.next(&engine, target, None).expect("read").is_empty());
        assert_eq!((log.count(other), log.total.load(Ordering::Relaxed)), (100, 100));
    }

    #[test]
    fn hint_stays_if_a_write_is_missed_during_its_delivery() {
        let (log, engine, target) = (HintLog::default(), MemoryEngine::new(), NodeId([1; 32]));
        let miss = |key: &[u8]| assert_eq!(log.add(&engine, target, BucketId(0), key), Ok(true));
        miss(b"once");
        miss(b"twice");
        let delivered = log.next(&engine, target, None).expect("read");
        miss(b"twice");
        assert_eq!(log.remove(&engine, target, &delivered), Ok(1));
        let left = log.next(&engine, target, None).expect("read");
        assert!(matches!(left.as_slice(), [only] if only.hint.key == b"twice"));
    }
}
