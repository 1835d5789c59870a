//! The keys of a range according to a read quorum.
//!
//! A key that only some replicas list is either a write or a deletion that the others have missed. Its merged cell decides.
//!
//! During a move, each write still reaches a quorum of the current replicas, so the next replicas need not answer.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use slipring_model::{BucketId, Error, NodeId, Position, limits, record_name};
use slipring_replica::{BucketView, Place, View, damaged};
use slipring_service::{Access, Cell, Scope, merge_copies_above};
use slipring_tasks::{join_all, try_join_all};
use slipring_wire::{Fetch, Store};

use super::Piece;
use crate::acks::check_acks;
use crate::call::CallOptions;
use crate::failure::unknown_bucket;
use crate::ranges::{Ranges, place_of};

/// The most keys of one range whose cells are fetched at the same time.
const FETCHES_AT_ONCE: usize = 4;

/// The keys of several replicas in position order, each with the replicas that list it.
type Listings = BTreeMap<(Position, Bytes), Vec<NodeId>>;

impl Ranges {
    /// Reads a range of one partition from a quorum of its replicas.
    pub(super) async fn read_quorum(
        &self,
        read_acks: Option<u8>,
        view: &View,
        bucket: &BucketView,
        range: RangeInclusive<Position>,
        limit: usize,
    ) -> Result<Piece, Error> {
        let id = bucket.bucket.id;
        let (_, place) = place_of(view, id, *range.start())?;
        let (needed, mut untried) = self.read_quorum_of(view, id, place, read_acks)?;
        let mut pieces = Vec::new();
        let mut failure = None;
        while pieces.len() < needed {
            let missing = needed - pieces.len();
            if untried.len() < missing {
                return Err(failure.unwrap_or_else(|| too_few(untried.len(), needed)));
            }
            let asked: Vec<NodeId> = untried.drain(..missing).collect();
            let mut reads = Vec::new();
            for node in &asked {
                reads.push(self.read_replica(*node, view, bucket, range.clone(), limit));
            }
            let answers = join_all(reads).await;
            for (node, answer) in asked.into_iter().zip(answers) {
                match answer {
                    Ok(piece) => pieces.push((node, piece)),
                    Err(error) => failure = Some(error),
                }
            }
        }

        let quorum: Vec<NodeId> = pieces.iter().map(|(node, _)| *node).collect();
        let (listings, next) = combine(pieces);
        let mut disputes = Vec::new();
        for ((_, key), listers) in &listings {
            if listers.len() < quorum.len() {
                disputes.push(Box::pin(self.deleted(view, bucket, key, listers, &quorum)));
            }
        }
        let verdicts: Vec<_> = futures::stream::iter(disputes).buffered(FETCHES_AT_ONCE).collect().await;
        let mut deleted = Vec::new();
        for verdict in verdicts {
            deleted.extend(verdict?);
        }
        let keys = listings.into_keys().map(|(_, key)| key).filter(|key| !deleted.contains(key)).collect();
        Ok(Piece { keys, next, end: *range.end() })
    }

    /// The size of a read quorum, and at least as many replicas that can answer.
    pub(in crate::ranges) fn read_quorum_of(
        &self,
        view: &View,
        bucket: BucketId,
        place: &Place,
        read_acks: Option<u8>,
    ) -> Result<(usize, Vec<NodeId>), Error> {
        let options = CallOptions { read_acks, ..CallOptions::default() };
        check_acks(&options, Access::Read, (view.replicas(bucket), place))?;
        let needed = usize::from(read_acks.unwrap_or(place.quorum.r));
        let mut candidates = self.candidates(view.bucket(bucket).ok_or_else(unknown_bucket)?, place);
        if candidates.is_empty() && self.local.may_serve_alone(view, bucket, place) {
            candidates.push(self.local.me);
        }
        if candidates.len() < needed {
            return Err(too_few(candidates.len(), needed));
        }
        Ok((needed, candidates))
    }

    /// Read repair for a range of one partition: afterwards, the first replica of `quorum` lists the keys that the whole quorum would.
    pub(in crate::ranges) async fn repair_listing(
        &self,
        view: &View,
        bucket: &BucketView,
        quorum: &[NodeId],
        range: RangeInclusive<Position>,
    ) -> Result<(), Error> {
        let (start, end) = range.into_inner();
        let mut next = Some(start);
        while let Some(from) = next {
            let mut reads = Vec::new();
            for node in quorum {
                reads.push(self.read_replica(*node, view, bucket, from..=end, limits::PAGE_RECORDS_MAX));
            }
            let pieces = try_join_all(reads).await?;
            let listings;
            (listings, next) = combine(quorum.iter().copied().zip(pieces).collect());
            let mut repairs = Vec::new();
            for ((_, key), listers) in &listings {
                if listers.len() < quorum.len() {
                    repairs.push(Box::pin(self.repair_header(view, bucket, quorum, key)));
                }
            }
            futures::stream::iter(repairs).buffer_unordered(FETCHES_AT_ONCE).try_collect::<()>().await?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Merges the headers that the other replicas of `quorum` have for a key into the first replica.
    async fn repair_header(
        &self,
        view: &View,
        bucket: &BucketView,
        quorum: &[NodeId],
        key: &Bytes,
    ) -> Result<(), Error> {
        let Some((first, others)) = quorum.split_first() else { return Ok(()) };
        let name = Bytes::copy_from_slice(&record_name::of_key(key));
        for node in others {
            let Some(cell) = self.fetch(*node, view, bucket, &name).await? else { continue };
            if *first == self.local.me {
                bucket.bucket.quorum().merge(Position::of(&name), &name, &cell, view.epoch())?;
                self.local.stores.syncer.mark_dirty();
                continue;
            }
            let store = Store { bucket: bucket.bucket.id, epoch: view.epoch(), key: name.clone(), cell };
            let asked = self.local.peering.ask(*first, store, self.local.timeouts.request).await;
            asked
                .map_err(|unanswered| unanswered.or("a replica did not store a repair in time; try again"))?;
        }
        Ok(())
    }

    /// The replicas that can answer: this node first, and doubtful peers last.
    pub(in crate::ranges) fn candidates(&self, bucket: &BucketView, place: &Place) -> Vec<NodeId> {
        let me = self.local.me;
        let peering = &self.local.peering;
        let is_up = |node: &NodeId| {
            if *node == me { self.local.may_read(bucket, place) } else { peering.is_reachable(*node) }
        };
        let mut candidates: Vec<NodeId> = place.replicas.iter().copied().filter(is_up).collect();
        candidates.sort_by_cached_key(|node| (*node != me, peering.is_doubtful(*node)));
        candidates
    }

    /// Returns a key that only the `listers` among a `quorum` have listed, if its merged cell has no value.
    async fn deleted(
        &self,
        view: &View,
        bucket: &BucketView,
        key: &Bytes,
        listers: &[NodeId],
        quorum: &[NodeId],
    ) -> Result<Option<Bytes>, Error> {
        let name = Bytes::copy_from_slice(&record_name::of_key(key));
        let position = Position::of(&name);
        let mut cells = Vec::new();
        for node in quorum {
            if !listers.contains(node) {
                cells.extend(self.fetch(*node, view, bucket, &name).await?);
            }
        }
        // Without a tombstone, the others have only missed the write, and its value need not travel.
        let Some(mut merged) = cells.pop() else { return Ok(None) };
        for node in listers {
            cells.extend(self.fetch(*node, view, bucket, &name).await?);
        }
        let (_, place) = place_of(view, bucket.bucket.id, position)?;
        for cell in cells {
            merged = merge_copies_above(&merged, &cell, place.floors.seen).map_err(damaged)?;
        }
        let now_ms = self.shards.time_ms(bucket.bucket.id, position);
        let has_value = Cell::decode(&merged).map_err(damaged)?.value(now_ms).is_some();
        Ok((!has_value).then(|| key.clone()))
    }

    /// The header with this name in the copy of one replica.
    async fn fetch(
        &self,
        node: NodeId,
        view: &View,
        bucket: &BucketView,
        name: &Bytes,
    ) -> Result<Option<Bytes>, Error> {
        if node == self.local.me {
            let position = Position::of(name);
            let cell = bucket.bucket.cell(position, name)?;
            self.check_still_whole(bucket.bucket.id, position)?;
            return Ok(cell);
        }
        let fetch = Fetch {
            bucket: bucket.bucket.id,
            epoch: view.epoch(),
            key: name.clone(),
            more: Scope::default(),
        };
        let asked = self.local.peering.ask(node, fetch, self.local.timeouts.request).await;
        asked.map_err(|unanswered| {
            unanswered.or("a replica did not answer the scan in time; continue with the same cursor")
        })
    }
}

/// Joins the pieces of several replicas as far as all of them have read. Also returns the position where the range continues.
fn combine(pieces: Vec<(NodeId, Piece)>) -> (Listings, Option<Position>) {
    let next = pieces.iter().filter_map(|(_, piece)| piece.next).min();
    let mut listings = Listings::new();
    for (node, piece) in pieces {
        for key in piece.keys {
            let position = Position::of(&record_name::of_key(&key));
            if next.is_none_or(|next| position < next) {
                listings.entry((position, key)).or_default().push(node);
            }
        }
    }
    (listings, next)
}

fn too_few(reachable: usize, needed: usize) -> Error {
    Error::unavailable(format!(
        "a partition cannot be read: {reachable} of its replicas can be reached and {needed} are needed; try again, and \
         see `slipring status` for the nodes that are away"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_join_as_far_as_all_replicas_have_read() {
        let mut keys = ["a", "b", "c", "d", "e"].map(|key| (Position::of(key.as_bytes()), Bytes::from(key)));
        keys.sort();
        let piece = |listed: &[usize], next: Option<usize>| Piece {
            keys: listed.iter().map(|index| keys[*index].1.clone()).collect(),
            next: next.map(|index| keys[index].0),
            end: Position(u64::MAX),
        };
        let [one, two] = [NodeId([1; 32]), NodeId([2; 32])];

        let (listings, next) =
            combine(vec![(one, piece(&[0, 2], Some(3))), (two, piece(&[1, 2, 3, 4], None))]);
        let expected =
            [(keys[0].clone(), vec![one]), (keys[1].clone(), vec![two]), (keys[2].clone(), vec![one, two])];
        assert_eq!(listings, Listings::from(expected));
        assert_eq!(next, Some(keys[3].0));

        let (listings, next) = combine(vec![(one, piece(&[], None)), (two, piece(&[4], None))]);
        assert_eq!(listings, Listings::from([(keys[4].clone(), vec![two])]));
        assert_eq!(next, None);
    }
}
