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
use slipring_requests::{HintSink, LocalNode};
use slipring_storage::{Engine, RecordKey, Write};
use slipring_tasks::{lock, lock_unless_crowded};
use slipring_wire::Store;
use tokio::sync::Notify;

use crate::in_step::InStep;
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

    /// Removes hints for `target` in one batch.
    fn remove(&self, engine: &dyn Engine, target: NodeId, hints: &[Stored]) -> Result<(), Error> {
        let removals: Vec<_> = hints.iter().map(|hint| Write { at: hint.at(), record: None }).collect();
        let mut counts = lock(&self.counts);
        engine.apply(&removals).map_err(stored)?;
        let count = counts.entry(target).or_default();
        *count = count.saturating_sub(hints.len() as u64);
        Ok(())
    }

    /// The next hints for `target`. A search from the begin would pass all hints that were removed a short time ago.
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
        Ok(hints)
    }
}

impl HintSink for Hints {
    fn keep(&self, target: NodeId, bucket: BucketId, key: &Bytes) {
        let view = self.local.view();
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
    pub(crate) fn open(
        local: LocalNode,
        in_step: Arc<InStep>,
        metrics: RepairMetrics,
    ) -> Result<Self, Error> {
        let log = HintLog::default();
        log.count_all(local.stores.disk.as_ref())?;
        Ok(Self { local, in_step, metrics, log, wake: Notify::new() })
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
                Err(error) => return tracing::warn!(%error, "hints could not be read"),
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
            if let Err(error) = self.log.remove(engine.as_ref(), target, &done) {
                return tracing::warn!(%error, "delivered hints could not be removed");
            }
            self.metrics.hints_delivered.inc_by(done.len() as u64);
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
        let read = || hints.iter().map(|stored| self.message_of(&stored.hint)).collect::<Vec<_>>();
        let send = async |message| match message {
            Some(message) => peering.ask::<Store>(target, message, timeouts.request).await.is_ok(),
            None => true,
        };
        join_all(stores.budget.run(Class::Asked, read).await.into_iter().map(send)).await
    }

    /// The message with the current cell of a key, unless the hint no longer has a use.
    fn message_of(&self, hint: &Hint) -> Option<Store> {
        let view = self.local.view();
        let (bucket, place) = view.place(hint.bucket, Position::of(&hint.key))?;
        // If this node no longer holds the partition, it must not send its copy: the other replicas may have deleted
        // the key since.
        if place.mine.is_none() || place.members().all(|node| node != hint.target) {
            return None;
        }
        let key = Bytes::copy_from_slice(&hint.key);
        let cell = bucket.bucket.cell(Position::of(&key), &key).unwrap_or_else(|error| {
            tracing::warn!(%error, "the cell of a hint could not be read; the exchange will send it");
            None
        })?;
        Some(Store { bucket: hint.bucket, epoch: view.epoch(), key, cell })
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
        log.remove(&engine, target, &all).expect("removed");
        assert!(log.next(&engine, target, None).expect("read").is_empty());
        assert_eq!((log.count(target), log.count(other)), (0, 100));
    }
}
