//! Anti-entropy, the exchanges between replicas: the safety net beneath acknowledgements, read repair and hints.
//!
//! Of two replicas, the one with the lower id asks. It compares the trees of the partitions that they share (`search.rs`). Where
//! they differ, it compares pages of keys and digests, each page once. After that, both replicas hold all cells that
//! either held before the comparison.
//!
//! A write during the exchange reaches the other replica by itself or with the next exchange. The exchange does not
//! wait until a page is equal. It would never end if clients write faster than the two replicas compare.
//!
//! A cache that has evicted keys takes no cell without a look at its own: it may have evicted a newer one. If it asks, the peer
//! removes the keys that only the peer has. If it answers, it removes its own copies that differ.

mod search;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use slipring_model::{Error, ErrorKind, NodeId, PartitionId, Position, limits, planted};
use slipring_replica::{BucketView, Class, PIECE_RECORDS, Place, Refusal, View, is_damage};
use slipring_replication::{PageEntry, compare};
use slipring_requests::LocalNode;
use slipring_service::digest_of;
use slipring_tasks::warn_limited;
use slipring_wire::{Differences, Digests, Invalidate, Store, Sums, Unanswered};

use crate::metrics::RepairMetrics;
pub(crate) use search::{Partner, RANGES_MAX, Search};

/// The number of partitions that are searched together.
pub(crate) const PARTITIONS_AT_ONCE: usize = 64;
/// The cells of one answer stop at this number of bytes. The next round brings the rest.
const ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of keys of the asking replica in one page.
pub(crate) const PAGE_KEYS: usize = 2 * PIECE_RECORDS;
/// A range with at most this many records is compared by one page, and not divided.
pub const LEAF_RECORDS: usize = PAGE_KEYS;
/// The maximum number of records that the asked replica compares with one page. It is larger, so that one answer brings
/// all cells that the asking replica lacks.
const ANSWER_RECORDS: usize = 2 * PAGE_KEYS;

/// Compares this node's copies with those of its peers.
pub(crate) struct AntiEntropy {
    local: LocalNode,
    leaf_records: usize,
    metrics: RepairMetrics,
}

impl AntiEntropy {
    pub(crate) fn new(local: LocalNode, leaf_records: usize, metrics: RepairMetrics) -> Self {
        Self { local, leaf_records, metrics }
    }

    /// Exchanges with every connected peer once an interval.
    pub(crate) async fn run(self: Arc<Self>, interval: Duration) {
        loop {
            tokio::time::sleep(interval).await;
            // Planted bug: replicas never run exchanges.
            if !self.local.peering.may_serve() || planted("SkipExchange") {
                continue;
            }
            let view = self.local.view();
            let peers = view
                .layout
                .nodes()
                .keys()
                .filter(|node| **node > self.local.me && self.local.peering.is_reachable(**node));
            for peer in peers {
                // The copies of a full cache always differ, because each node removes the keys that it uses least. So they are
                // compared only after each new connection (`in_sync.rs`).
                for bucket in view.quorum_buckets().filter(|bucket| !bucket.bucket.quorum().has_forgotten()) {
                    // A peer that does not hold the partition yet takes it over page by page. An exchange would do the
                    // same work again.
                    let is_shared = |place: &Place| place.is_held_by_both(self.local.me, *peer);
                    // The next round compares the rest.
                    if let Err(error) = self.exchange(&view, (*peer, Class::Upkeep), bucket, is_shared).await
                    {
                        warn_limited!(peer = %peer.short(), %error, "an exchange stopped early");
                    }
                }
            }
        }
    }

    /// Compares the partitions of a bucket that this node and a peer share. Returns `false` if some of them could not
    /// be compared.
    pub(crate) async fn exchange(
        &self,
        view: &View,
        (peer, class): (NodeId, Class),
        bucket: &BucketView,
        is_shared: impl Fn(&Place) -> bool + Send,
    ) -> Result<bool, Error> {
        let shared = (0..).map(PartitionId).zip(&bucket.places).filter(|(_, place)| is_shared(place));
        let (closed, open): (Vec<_>, Vec<_>) =
            shared.map(|(id, _)| id).partition(|id| bucket.bucket.quorum().is_closed(*id));
        let ranges: Vec<_> = open.into_iter().map(|id| id.start(view.bits)..=id.end(view.bits)).collect();
        let partner = &Replica { anti_entropy: self, view, peer: (peer, class), bucket };
        let mut search = Search {
            anti_entropy: self,
            partner,
            class,
            bucket,
            bits: view.bits,
            is_complete: closed.is_empty(),
        };
        for some in ranges.chunks(PARTITIONS_AT_ONCE) {
            if !search.run(some).await? {
                return Ok(false);
            }
        }
        self.metrics.exchanges.inc_by(search.is_complete.into());
        Ok(search.is_complete)
    }

    /// Compares a range within one partition. Returns `false` if some of it could not be compared.
    pub(crate) async fn exchange_range(
        &self,
        view: &View,
        (peer, class): (NodeId, Class),
        bucket: &BucketView,
        range: RangeInclusive<Position>,
    ) -> Result<bool, Error> {
        // Uses the epoch of this view and not the latest one, because the partition may have moved away since.
        let (epoch, (mut from, end)) = (view.epoch(), range.into_inner());
        let mut received = Received::default();
        loop {
            let (page, next) = self
                .local
                .stores
                .budget
                .run(class, || bucket.bucket.quorum().page(from..=end, PAGE_KEYS))
                .await?;
            self.metrics.exchange_reads.inc_by(page.len() as u64);
            let to = next.map_or(end, |next| Position(next.0 - 1));
            let entries = received.beside(page.into_iter().map(|entry| (entry.key, entry.digest)).collect());
            let question = Digests { bucket: bucket.bucket.id, from, to, entries };
            let asked = self.local.peering.ask(peer, question, self.local.timeouts.request * 4).await;
            let Ok(Differences { missing, cells, next: more }) = asked else { return Ok(false) };
            self.metrics.exchanged.inc_by((missing.len() + cells.len()) as u64);
            if !received.note(from, more, &cells) {
                return Ok(false);
            }
            let more = rest((from, to), more);
            let mut evicted = Vec::new();
            for some in cells.chunks(PIECE_RECORDS) {
                evicted
                    .extend(self.local.stores.budget.run(class, || merge_found(bucket, some, epoch)).await?);
                self.local.stores.syncer.mark_dirty();
            }
            for key in missing {
                match bucket.bucket.cell(Position::of(&key), &key) {
                    Ok(Some(cell)) => {
                        if !self.send_cell(peer, Store { bucket: bucket.bucket.id, epoch, key, cell }).await {
                            return Ok(false);
                        }
                    }
                    Ok(None) => evicted.extend(bucket.bucket.quorum().has_forgotten().then_some(key)),
                    Err(error) if is_damage(&error) => {}
                    Err(error) => return Err(error),
                }
            }
            if !self.invalidate_on(peer, Invalidate { bucket: bucket.bucket.id, keys: evicted }).await {
                return Ok(false);
            }
            match more.or(next) {
                Some(next) => from = next,
                None => return Ok(true),
            }
        }
    }

    /// Sends a peer this node's cell of a key. Returns `false` if the peer did not accept it.
    async fn send_cell(&self, peer: NodeId, store: Store) -> bool {
        match self.local.peering.ask(peer, store, self.local.timeouts.request).await {
            Ok(()) => true,
            // The peer heals its damaged copy itself.
            Err(Unanswered::Refused(error)) => error.kind == ErrorKind::Corrupt,
            Err(_) => false,
        }
    }

    /// Makes a peer remove keys that this node's cache has evicted. Returns `false` if that must be repeated.
    async fn invalidate_on(&self, peer: NodeId, invalidate: Invalidate) -> bool {
        // Planted bug: a replica of a cache keeps a value although another one has evicted its successor.
        if invalidate.keys.is_empty() || planted("KeepReplaced") {
            return true;
        }
        self.local.peering.ask(peer, invalidate, self.local.timeouts.request * 4).await.is_ok()
    }

    /// Removes keys from a cache. Returns the number that it had.
    pub(crate) fn invalidate(&self, Invalidate { bucket, keys }: &Invalidate) -> Result<u64, Error> {
        let view = self.local.view();
        let bucket = &view.bucket(*bucket).ok_or_else(unknown_bucket)?.bucket;
        let mut count = 0;
        for key in keys {
            count += u64::from(bucket.quorum().invalidate(Position::of(key))?);
        }
        self.metrics.invalidated.inc_by(count);
        Ok(count)
    }

    /// Compares a page of a peer with this node's copy. Returns the keys that this node wants, and the cells that the
    /// peer lacks.
    pub(crate) fn compare_page(
        &self,
        Digests { bucket, from, to, entries }: Digests,
    ) -> Result<Differences, Error> {
        let view = self.local.view();
        let (bucket, place) = view.place(bucket, from).ok_or_else(unknown_bucket)?;
        let is_closed = bucket.bucket.quorum().is_closed(from.partition(view.bits));
        if place.mine.is_none() || is_closed || to > from.partition(view.bits).end(view.bits) {
            return Err(Error::unavailable("this node holds no such part of a partition"));
        }
        let mut found = compare_with(bucket, from, to, entries)?;
        let mut missing = found.wanted;
        if bucket.bucket.quorum().has_forgotten() {
            // A cell that the peer sent now could arrive after the eviction of a newer one.
            self.invalidate(&Invalidate { bucket: bucket.bucket.id, keys: std::mem::take(&mut missing) })?;
        }
        // Concurrent values may exceed what the bucket's cell level allows. Between clusters, their holder then sends them in parts.
        found.cells.retain(|(_, cell)| cell.len() <= bucket.bucket.quorum().sent_cell_bytes_max());
        Ok(Differences { missing, cells: found.cells, next: found.next })
    }
}

/// Another replica of this cluster.
struct Replica<'r> {
    anti_entropy: &'r AntiEntropy,
    view: &'r View,
    peer: (NodeId, Class),
    bucket: &'r BucketView,
}

impl Partner for Replica<'_> {
    fn sums(&self, ranges: Vec<(Position, Position)>) -> BoxFuture<'_, Option<Vec<Option<[u64; 3]>>>> {
        let (local, question) = (&self.anti_entropy.local, Sums { bucket: self.bucket.bucket.id, ranges });
        local.peering.ask(self.peer.0, question, local.timeouts.request * 4).map(Result::ok).boxed()
    }

    fn exchange(&self, range: RangeInclusive<Position>) -> BoxFuture<'_, Result<bool, Error>> {
        self.anti_entropy.exchange_range(self.view, self.peer, self.bucket, range).boxed()
    }
}

/// Merges the cells of a peer. Returns the keys that a cache has not taken, because it may have evicted newer values.
fn merge_found(bucket: &BucketView, cells: &[(Bytes, Bytes)], epoch: u64) -> Result<Vec<Bytes>, Refusal> {
    let mut evicted = Vec::new();
    for (key, cell) in cells {
        match bucket.bucket.quorum().merge_found(Position::of(key), key, cell, epoch) {
            Ok(is_merged) => evicted.extend((!is_merged).then(|| key.clone())),
            Err(Refusal::Failed(error)) if is_damage(&error) => {}
            Err(refusal) => return Err(refusal),
        }
    }
    Ok(evicted)
}

/// Compares a page of a peer with this node's records, as far as one answer reaches.
pub(crate) fn compare_with(
    bucket: &BucketView,
    from: Position,
    to: Position,
    entries: Vec<(Bytes, u64)>,
) -> Result<Difference, Error> {
    let (ours, mut next) = bucket.bucket.quorum().page(from..=to, ANSWER_RECORDS)?;
    // If this node holds more than one page, only the part that both pages cover is compared.
    let is_covered = |position: Position| next.is_none_or(|next| position < next);
    let entry = |(key, digest): (Bytes, u64)| PageEntry { position: Position::of(&key), key, digest };
    let mut theirs: Vec<PageEntry<Bytes>> =
        entries.into_iter().map(entry).filter(|entry| is_covered(entry.position)).collect();
    theirs.sort_by(|left, right| (left.position, &left.key).cmp(&(right.position, &right.key)));
    let found = compare(&theirs, &ours);
    let (mut cells, mut bytes): (Vec<(Bytes, Bytes)>, usize) = (Vec::new(), 0);
    let mut unread = None;
    for key in found.unknown_there {
        let position = Position::of(&key);
        let is_new = cells.last().is_none_or(|(last, _)| Position::of(last) != position);
        if bytes >= ANSWER_BYTES_MAX && is_new {
            next = Some(position);
            break;
        }
        match bucket.bucket.cell(position, &key) {
            // Large cells can share a position. The next answer has the rest.
            Ok(Some(cell)) if bytes > 0 && bytes + key.len() + cell.len() > limits::GATHERED_BYTES_MAX => {
                next = Some(position);
                break;
            }
            Ok(Some(cell)) => {
                bytes += key.len() + cell.len();
                cells.push((key, cell));
            }
            Ok(None) => {}
            Err(error) => unread = Some(error),
        }
    }
    Ok(Difference { wanted: found.wanted, cells, next, unread })
}

/// The cells that earlier answers had at the position where the next question begins.
///
/// Large cells can share a position, and then several answers bring them. This node may drop some of them, because their key
/// was cleared, or keep newer values. It names the cells as they came, or the peer would send them again and again.
#[derive(Default)]
pub(crate) struct Received(BTreeMap<Bytes, u64>);

impl Received {
    /// The keys and digests of a page. Received cells have the digests with which they came.
    pub(crate) fn beside(&self, page: Vec<(Bytes, u64)>) -> Vec<(Bytes, u64)> {
        if self.0.is_empty() {
            return page;
        }
        let others = page.into_iter().filter(|(key, _)| !self.0.contains_key(key));
        others.chain(self.0.iter().map(|(key, digest)| (key.clone(), *digest))).collect()
    }

    /// Notes the cells of an answer to a question that began at `from`. The next one begins at `next`. Returns `false` if the
    /// answer brings the comparison no further.
    pub(crate) fn note(&mut self, from: Position, next: Option<Position>, cells: &[(Bytes, Bytes)]) -> bool {
        let is_next = |key: &Bytes| Some(Position::of(key)) == next;
        self.0.retain(|key, _| is_next(key));
        let mut is_new = false;
        for (key, cell) in cells.iter().filter(|(key, _)| is_next(key)) {
            if let Ok(digest) = digest_of(cell) {
                is_new |= self.0.insert(key.clone(), digest) != Some(digest);
            }
        }
        is_new || next != Some(from)
    }
}

/// The position to continue at after an answer about `from..=to`. `more` is that of the answer.
pub(crate) fn rest((from, to): (Position, Position), more: Option<Position>) -> Option<Position> {
    more.filter(|more| (from..=to).contains(more))
}

pub(crate) fn unknown_bucket() -> Error {
    Error::unavailable("this node does not know that bucket yet")
}

/// The differences between a page of a peer and this node's records.
pub(crate) struct Difference {
    /// Keys that only the peer has, or that it has with another digest.
    pub(crate) wanted: Vec<Bytes>,
    /// Keys and cells that only this node has, or that it has with another digest, in position order.
    pub(crate) cells: Vec<(Bytes, Bytes)>,
    /// The position to continue at, if the page goes further.
    pub(crate) next: Option<Position>,
    /// The error if a cell is missing here because it could not be read.
    pub(crate) unread: Option<Error>,
}

#[cfg(test)]
mod tests {
    use slipring_model::{Actor, Dot, Timestamp, record_name};
    use slipring_samples::{settled, view_of};
    use slipring_service::{Cell, Change};

    use super::*;

    /// The names of two cells of a key that share a position.
    fn neighbours() -> [Bytes; 2] {
        let mut seen = BTreeMap::new();
        let names = (0_u32..).map(|number| Bytes::from(record_name::of_cell(b"key", &number.to_be_bytes())));
        for name in names {
            if let Some(other) = seen.insert(Position::of(&name), name.clone()) {
                return [other, name];
            }
        }
        unreachable!("positions repeat")
    }

    #[test]
    fn large_cells_at_one_position_are_sent_once() {
        let view = view_of(&settled(1), 1);
        let bucket = view.buckets().next().expect("a bucket");
        let value = Bytes::from(vec![0; limits::GATHERED_BYTES_MAX / 2 + 1]);
        let change = Change::Put { value, expires_at: None, seen: None };
        let names = neighbours();
        for (counter, name) in (1..).zip(&names) {
            let cell = Cell::default().changed(
                &change,
                Dot { actor: Actor::default(), counter },
                Timestamp::default(),
            );
            let mut record = Vec::new();
            cell.encode(&mut record);
            let merged = bucket.bucket.quorum().merge(Position::of(name), name, &record, view.epoch());
            assert!(merged.is_ok());
        }
        let partition = Position::of(&names[0]).partition(view.bits);
        // The asking node keeps none of the cells, or has a newer value of the first one.
        for page in [Vec::new(), vec![(names[0].clone(), 7)]] {
            let (mut received, mut sent) = (Received::default(), Vec::new());
            let (mut from, end) = (Some(partition.start(view.bits)), partition.end(view.bits));
            while let Some(position) = from {
                let entries = received.beside(page.clone());
                let found = compare_with(bucket, position, end, entries).expect("compared");
                sent.extend(found.cells.iter().map(|(key, _)| key.clone()));
                assert!(received.note(position, found.next, &found.cells), "each answer has a new cell");
                from = rest((position, end), found.next);
            }
            assert_eq!(sent, names);
        }
    }
}
