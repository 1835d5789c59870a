//! Hints: notes that a peer lacks a key, and their delivery. The storage engines keep them beside the data.
//!
//! The number of hints per target is limited. Keys without room are left to the exchange, which compares whole
//! partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use slipring_model::{BucketId, Error, NodeId, Position, Room, limits};
use slipring_replica::{Class, PIECE_RECORDS, stored};
use slipring_replication::{HINTS, Hint};
use slipring_requests::{HintSink, Site};
use slipring_storage::{Engine, RecordKey, Write};
use slipring_tasks::{lock, lock_unless_crowded};
use slipring_wire::Store;
use tokio::sync::Notify;

use crate::in_step::InStep;
use crate::metrics::RepairMetrics;

/// The maximum number of hints on their way to one peer. Clients wait while either node works on them.
const DELIVERY_WINDOW: usize = PIECE_RECORDS;
/// The pause after a failed delivery.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The hints of one node.
pub(crate) struct Hints {
    site: Site,
    in_step: Arc<InStep>,
    metrics: RepairMetrics,
    log: HintLog,
    wake: Notify,
}

/// The number of hints per target. The hints themselves are in the engines.
#[derive(Default)]
struct HintLog {
    counts: Mutex<BTreeMap<NodeId, u64>>,
}

impl HintLog {
    /// The number of hints for `target`.
    fn count(&self, target: NodeId) -> u64 {
        lock(&self.counts).get(&target).copied().unwrap_or(0)
    }

    /// Counts the hints that an engine already holds.
    fn count_all(&self, engine: &dyn Engine) -> Result<(), Error> {
        let mut counts = lock(&self.counts);
        engine
            .scan(HINTS, Position(0)..=Position(u64::MAX), None, &mut |_, key, _| {
                if let Some(hint) = Hint::from_record_key(key) {
                    *counts.entry(hint.target).or_default() += 1;
                }
                true
            })
            .map_err(stored)
    }

    /// Stores a hint if there is room. Returns whether the hint is stored now.
    fn add(&self, engine: &dyn Engine, target: NodeId, bucket: BucketId, key: &[u8]) -> Result<bool, Error> {
        let key = Hint::record_key(target, bucket, key);
        let at = RecordKey { bucket: HINTS, position: Hint::position(target, &key), key: &key };
        let Some(mut counts) = lock_unless_crowded(&self.counts) else { return Ok(false) };
        let count = counts.entry(target).or_default();
        let mut is_known = false;
        engine.read(at, &mut |record| is_known = record.is_some()).map_err(stored)?;
        let has_room = engine.room(key.len() as u64) == Room::Ample;
        if is_known || *count >= limits::HINTS_PER_TARGET_MAX as u64 || !has_room {
            return Ok(is_known);
        }
        engine.apply(&[Write { at, record: Some(&[1]) }]).map_err(stored)?;
        *count += 1;
        Ok(true)
    }

    fn remove(&self, engine: &dyn Engine, (position, hint): &(Position, Hint)) -> Result<(), Error> {
        let key = Hint::record_key(hint.target, hint.bucket, &hint.key);
        let at = RecordKey { bucket: HINTS, position: *position, key: &key };
        let mut counts = lock(&self.counts);
        engine.apply(&[Write { at, record: None }]).map_err(stored)?;
        let count = counts.entry(hint.target).or_default();
        *count = count.saturating_sub(1);
        Ok(())
    }

    /// Some hints for `target`, with their positions.
    fn some(&self, engine: &dyn Engine, target: NodeId) -> Result<Vec<(Position, Hint)>, Error> {
        let mut hints = Vec::new();
        engine
            .scan(HINTS, Hint::positions(target), None, &mut |position, key, _| {
                let hint = Hint::from_record_key(key).filter(|hint| hint.target == target);
                hints.extend(hint.map(|hint| (position, hint)));
                hints.len() < DELIVERY_WINDOW
            })
            .map_err(stored)?;
        Ok(hints)
    }
}

impl HintSink for Hints {
    fn keep(&self, target: NodeId, bucket: BucketId, key: &Bytes) {
        let view = self.site.view();
        let Some(bucket) = view.bucket(bucket) else { return };
        match self.log.add(bucket.bucket.engine.as_ref(), target, bucket.bucket.id, key) {
            Ok(true) => drop(self.metrics.hints_stored.inc()),
            Ok(false) => {
                self.metrics.hints_overflowed.inc();
                self.in_step.peer_connected(target);
            }
            Err(error) => {
                tracing::warn!(%error, "a hint could not be stored; the exchange will repair the replica");
                self.in_step.peer_connected(target);
            }
        }
        self.wake();
    }
}

impl Hints {
    /// Opens the hints of a node and counts those on disk.
    pub(crate) fn open(site: Site, in_step: Arc<InStep>, metrics: RepairMetrics) -> Result<Self, Error> {
        let log = HintLog::default();
        log.count_all(site.stores.disk.as_ref())?;
        Ok(Self { site, in_step, metrics, log, wake: Notify::new() })
    }

    /// Starts a delivery soon, because a peer can be reached.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// The number of hints for all targets.
    pub(crate) fn total(&self) -> u64 {
        lock(&self.log.counts).values().sum()
    }

    /// Delivers hints to connected peers, until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = tokio::time::sleep(RETRY_AFTER) => {}
            }
            let targets: Vec<NodeId> = lock(&self.log.counts).keys().copied().collect();
            for target in targets {
                for engine in [&self.site.stores.disk, &self.site.stores.memory] {
                    self.deliver(target, engine).await;
                }
            }
        }
    }

    /// Delivers hints until the target has all of them or a delivery fails.
    async fn deliver(&self, target: NodeId, engine: &Arc<dyn Engine>) {
        let peering = &self.site.peering;
        // If the target is no longer a member, its hints have no use and are removed.
        let is_gone = || !self.site.view().layout.nodes().contains_key(&target);
        while self.log.count(target) > 0 && (peering.is_reachable(target) || is_gone()) && peering.may_serve()
        {
            let some = self.site.stores.budget.run(Class::Asked, || self.log.some(engine.as_ref(), target));
            let hints = match some.await {
                Ok(hints) if !hints.is_empty() => hints,
                Ok(_) => return,
                Err(error) => return tracing::warn!(%error, "hints could not be read"),
            };
            let delivered = join_all(hints.iter().map(|(_, hint)| self.deliver_one(hint))).await;
            let done = || hints.iter().zip(&delivered).filter(|(_, is_delivered)| **is_delivered);
            for (hint, _) in done() {
                if let Err(error) = self.log.remove(engine.as_ref(), hint) {
                    return tracing::warn!(%error, "a delivered hint could not be removed");
                }
            }
            self.metrics.hints_delivered.inc_by(done().count() as u64);
            if delivered.contains(&false) {
                return;
            }
        }
    }

    /// Sends the target the current cell of a key. Returns `true` if the target holds the cell, or if the hint no
    /// longer has a use.
    async fn deliver_one(&self, hint: &Hint) -> bool {
        let view = self.site.view();
        let Some((bucket, place)) = view.place(hint.bucket, Position::of(&hint.key)) else { return true };
        // If this node no longer holds the partition, it must not send its copy: the other replicas may have deleted
        // the key since.
        if place.mine.is_none() || place.members().all(|node| node != hint.target) {
            return true;
        }
        let key = Bytes::copy_from_slice(&hint.key);
        match bucket.bucket.cell(Position::of(&key), &key) {
            Ok(None) => true,
            Ok(Some(cell)) => {
                let store = Store { bucket: hint.bucket, epoch: view.epoch(), key, cell };
                self.site.peering.ask(hint.target, store, self.site.timeouts.request).await.is_ok()
            }
            Err(error) => {
                tracing::warn!(%error, "the cell of a hint could not be read; the exchange will send it");
                true
            }
        }
    }
}
