//! Lets the [uses of keys](KeyUses) outlast a leader and a process: a node sends them to the replicas of their shards, and saves them.
//!
//! Both happen beside the log, and may be late or lost, because uses only order the keys for eviction. The saved lists are records of the
//! disk engine in a bucket of their own. The position of a list has the id of its strong bucket in the upper half, and its segment below.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::bucket::{EngineKind, Eviction};
use slipring_model::{BucketId, Position, Room};
use slipring_replica::{KeyUses, USE_SEGMENTS, UseTracking, View};
use slipring_ring::Layout;
use slipring_storage::{RecordKey, Write, memory_of_process};
use slipring_tasks::{block_in_place, warn_limited};

use crate::host::ShardHost;
use crate::message::{Body, ShardId};
use crate::shard::Shard;
use crate::sizes::ONE_ORDER_LEVEL;

/// The engine's bucket for the saved lists. Its id is just below those of the buckets for hints and conflicts.
const SAVED_USES: BucketId = BucketId(u32::MAX - 2);
/// The key of each list. The engine would take a record without a key for an entry of a log.
const LIST: &[u8] = b"uses";
/// The buckets that evict by uses together remember one key for this many bytes of memory. A key takes 20 to 40 bytes.
const MEMORY_BYTES_PER_KEY: u64 = 1024;
const KEYS_MAX: u64 = 8 * 1024 * 1024;
/// The bytes of memory per remembered key in all other strong buckets, where only `OBJECT` shows the uses.
const MEMORY_BYTES_PER_SHOWN_KEY: u64 = 4096;
const SHOWN_KEYS_MAX: u64 = 400 * 1024;
/// The timer's ticks between two rounds of messages, and between two rounds of saving.
const SHARE_TICKS: u64 = 5;
const SAVE_TICKS: u64 = 50;
/// A round saves no further segment of a bucket after this many bytes.
const SAVED_BYTES: usize = 1024 * 1024;
/// The most bytes of a list in one message. It is a multiple of the size of a use.
const MESSAGE_BYTES: usize = 64 * 1024;

/// The state of the task that sends and saves the uses of a node.
#[derive(Default)]
pub(crate) struct UseKeeper {
    /// The buckets with saved lists, each with the segment at which the next round begins.
    saved: Mutex<BTreeMap<BucketId, usize>>,
    is_running: AtomicBool,
}

/// Whether a bucket evicts keys by their uses.
fn evicts_by_uses(layout: &Layout, bucket: BucketId) -> bool {
    use Eviction::{AllkeysLfu, AllkeysLru, VolatileLfu, VolatileLru};
    let limit = layout.buckets().get(&bucket).map(|entry| entry.policy.size_limit()).unwrap_or_default();
    limit.max_bytes.is_some() && matches!(limit.eviction, AllkeysLru | AllkeysLfu | VolatileLru | VolatileLfu)
}

/// The strong buckets, each with its number of shards.
fn tables(view: &View) -> impl Iterator<Item = (BucketId, u8, &KeyUses)> {
    view.layout.buckets().keys().filter_map(|id| table(view, *id).map(|(shards, uses)| (*id, shards, uses)))
}

fn table(view: &View, bucket: BucketId) -> Option<(u8, &KeyUses)> {
    let known = view.bucket(bucket)?;
    Some((known.shards?, &known.bucket.shard().uses))
}

/// Lets the tables follow the policies of a view, and divides the memory among them.
pub(crate) fn configure(view: &View) {
    let memory = memory_of_process().unwrap_or(u64::MAX);
    let evicting = tables(view).filter(|(id, ..)| evicts_by_uses(&view.layout, *id)).count();
    let others = tables(view).count() - evicting;
    for (id, _, uses) in tables(view) {
        let is_replicated = evicts_by_uses(&view.layout, id);
        let keys_max = if is_replicated {
            (memory / MEMORY_BYTES_PER_KEY).min(KEYS_MAX) as usize / evicting
        } else {
            (memory / MEMORY_BYTES_PER_SHOWN_KEY).min(SHOWN_KEYS_MAX) as usize / others
        };
        let policy = view.layout.buckets().get(&id).map(|entry| entry.policy.size_limit().eviction);
        let counts_frequency = matches!(policy, Some(Eviction::AllkeysLfu | Eviction::VolatileLfu));
        uses.configure(UseTracking { keys_max, counts_frequency, is_replicated });
    }
}

/// Adds the list of another node.
pub(crate) fn receive(shard: &Shard, list: &[u8]) {
    if let Some(known) = shard.host.local.view().bucket(shard.id.bucket) {
        known.bucket.shard().uses.merge(list);
    }
}

/// Sends the latest uses to the other replicas of their shards.
pub(crate) fn share(host: &ShardHost) {
    let view = host.local.view();
    tables(&view).for_each(|(bucket, ..)| share_bucket(host, &view, bucket));
}

/// Notes the uses of a transaction across shards, and sends them if eviction depends on them. Its leaders know none of them, and a
/// busy cache may replace all its keys before the next round.
pub(crate) fn note_after_transaction(host: &ShardHost, bucket: BucketId, keys: &[Position], now_ms: u64) {
    let view = host.local.view();
    let Some((_, uses)) = table(&view, bucket) else { return };
    for key in keys {
        uses.note(*key, now_ms, true);
    }
    if evicts_by_uses(&view.layout, bucket) {
        share_bucket(host, &view, bucket);
    }
}

fn share_bucket(host: &ShardHost, view: &View, bucket: BucketId) {
    let Some((of, uses)) = table(view, bucket).filter(|(_, uses)| uses.has_unshared()) else { return };
    let lists = uses.take_unshared(of);
    if !view.layout.has_used(ONE_ORDER_LEVEL) {
        return;
    }
    for (number, list) in (0..of).zip(lists).filter(|(_, list)| !list.is_empty()) {
        let shard = ShardId { bucket, number, of };
        let Some(holders) = shard.holders(&view.layout) else { continue };
        let replicas = holders.replicas.iter().chain(holders.target());
        let nodes: BTreeSet<_> =
            replicas.map(|replica| replica.node).filter(|node| *node != host.local.me).collect();
        for part in list.chunks(MESSAGE_BYTES) {
            let body = Body::Uses(Bytes::copy_from_slice(part));
            for node in nodes.iter().filter(|node| host.local.peering.is_reachable(**node)) {
                host.send(*node, shard, &body);
            }
        }
    }
}

impl UseKeeper {
    /// Begins the round that is due at this tick of the timer, unless the last one still runs.
    pub(crate) fn tick(self: &Arc<Self>, host: &Arc<ShardHost>, view: &View, ticks: u64) {
        if !ticks.is_multiple_of(SHARE_TICKS) {
            return;
        }
        let must_save = ticks.is_multiple_of(SAVE_TICKS)
            && (!self.saved.lock().is_empty()
                || tables(view).any(|(id, ..)| evicts_by_uses(&view.layout, id)));
        let is_due = must_save || tables(view).any(|(.., uses)| uses.has_unshared());
        if !is_due || self.is_running.swap(true, Ordering::Acquire) {
            return;
        }
        let keeper = Arc::clone(self);
        let own = Arc::clone(host);
        host.local.peering.tasks.spawn("uses of keys", async move {
            share(&own);
            if must_save {
                block_in_place(|| keeper.save(&own, SAVED_BYTES));
                keeper.remove_outdated(&own).await;
            }
            keeper.is_running.store(false, Ordering::Release);
        });
    }

    /// Reads the saved lists. Call it once, after [`configure`] and before any shard evicts.
    pub(crate) fn load(&self, host: &ShardHost, view: &View) {
        let mut saved = self.saved.lock();
        let visit = &mut |position: Position, _: &[u8], list: Option<&[u8]>| {
            let bucket = BucketId((position.0 >> 32) as u32);
            saved.insert(bucket, 0);
            if let Some((known, list)) = view.bucket(bucket).zip(list) {
                known.bucket.shard().uses.merge(list);
            }
            true
        };
        if let Err(error) =
            host.local.stores.disk.scan(SAVED_USES, Position(0)..=Position(u64::MAX), None, visit)
        {
            tracing::warn!(%error, "the saved uses of keys cannot be read, so eviction goes by the last writes at first");
        }
    }

    /// Saves the changed segments of each bucket that evicts by uses, until they have `bytes_max`.
    pub(crate) fn save(&self, host: &ShardHost, bytes_max: usize) {
        let view = host.local.view();
        let disk = &host.local.stores.disk;
        if !view.layout.has_used(ONE_ORDER_LEVEL) {
            return;
        }
        for (bucket, _, uses) in tables(&view).filter(|(id, ..)| evicts_by_uses(&view.layout, *id)) {
            let first = self.saved.lock().get(&bucket).copied().unwrap_or(0);
            let mut bytes = 0;
            for segment in (first..USE_SEGMENTS).chain(0..first) {
                if bytes >= bytes_max || disk.room(SAVED_BYTES as u64) != Room::Ample {
                    break;
                }
                let Some(list) = uses.take_unsaved(segment) else { continue };
                bytes += list.len();
                self.saved.lock().insert(bucket, segment + 1);
                let position = Position(positions(bucket).start().0 + segment as u64);
                let at = RecordKey { bucket: SAVED_USES, position, key: LIST };
                let record = Some(list.as_slice()).filter(|list| !list.is_empty());
                if let Err(error) = disk.apply(&[Write { at, record }]) {
                    return warn_limited!(%error, "the uses of keys could not be saved");
                }
            }
        }
    }

    /// Removes the lists of the buckets that were deleted, or have another policy.
    async fn remove_outdated(&self, host: &ShardHost) {
        let is_outdated = |bucket: &BucketId| !evicts_by_uses(&host.local.view().layout, *bucket);
        let outdated: Vec<_> = self.saved.lock().keys().copied().filter(is_outdated).collect();
        for bucket in outdated {
            let lists = (SAVED_USES, positions(bucket));
            // The next round tries again.
            if host.local.stores.remove_range(EngineKind::Disk, lists, || true).await.is_ok() {
                self.saved.lock().remove(&bucket);
            }
        }
    }
}

fn positions(bucket: BucketId) -> RangeInclusive<Position> {
    let first = u64::from(bucket.0) << 32;
    Position(first)..=Position(first | u64::from(u32::MAX))
}
