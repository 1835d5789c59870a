//! Pages of keys: a scan reads partition by partition in position order, until it has enough keys.
//!
//! If partitions hold few keys, the scan reads more and more partitions at the same time. So it fills a page quickly
//! even then.
//!
//! Invariant: a page ends between two [blocks](Position::block), so all keys of one block are on the same page.

mod quorum;

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use slipring_model::{BucketId, Cursor, Error, ErrorKind, NodeId, Position, limits};
use slipring_replica::{BucketView, View};
use slipring_ring::GROWTH_LEVEL;
use slipring_tasks::Boxed;
use slipring_wire::{Keys, Scan};

use super::{Ranges, Region, place_of, within_partition};
use crate::failure::unknown_bucket;

/// The maximum number of reads for one page. After them, the page has the keys that were found so far.
const LOOKS_PER_PAGE: usize = 1024;
/// The maximum number of attempts for a page, and the pause between two attempts.
const ATTEMPTS: usize = 5;
const AGAIN_AFTER: Duration = Duration::from_millis(20);
/// The maximum number of partitions that a scan reads at the same time.
const LOOKS_AT_ONCE: usize = 32;

/// Some keys of a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPage {
    /// The keys, in position order.
    pub keys: Vec<Bytes>,
    /// The position to continue at. [`Cursor::START`] when the scan is complete.
    pub cursor: Cursor,
}

/// The result of one read of a partition.
struct Piece {
    keys: Vec<Bytes>,
    /// The position where the range continues. `None` when all of it was read.
    next: Option<Position>,
    end: Position,
}

/// A page under construction.
struct Walk<'a> {
    ranges: &'a Ranges,
    view: &'a View,
    bucket: &'a BucketView,
    region: &'a Region,
    read_acks: Option<u8>,
    /// The position to continue at. `None` when everything was read.
    at: Option<Position>,
    keys: Vec<Bytes>,
    bytes: usize,
}

impl Ranges {
    /// Returns about `count` keys of a region of whole blocks, from `cursor` on. It returns at most twice as many,
    /// except if they belong to one block. The page shows each write and deletion that a read with `read_acks` would see.
    ///
    /// # Errors
    /// - `Unavailable`: too few replicas of a partition answer. Continue with the same cursor.
    /// - `Invalid`: the bucket has fewer copies than `read_acks`.
    pub fn scan<'a>(
        &'a self,
        bucket: BucketId,
        region: &'a Region,
        cursor: Cursor,
        count: usize,
        read_acks: Option<u8>,
    ) -> Boxed<'a, Result<ScanPage, Error>> {
        Boxed::new(async move {
            let deadline = self.local.now().after(self.local.timeouts.request);
            for _ in 1..ATTEMPTS {
                match self.page(read_acks, bucket, region, cursor, count).await {
                    // Since the view was taken, a partition may have moved or been split.
                    Err(error) if error.kind == ErrorKind::Unavailable && self.local.now() < deadline => {
                        tokio::time::sleep(AGAIN_AFTER).await;
                    }
                    page => return page,
                }
            }
            self.page(read_acks, bucket, region, cursor, count).await
        })
    }

    async fn page(
        &self,
        read_acks: Option<u8>,
        bucket: BucketId,
        region: &Region,
        cursor: Cursor,
        count: usize,
    ) -> Result<ScanPage, Error> {
        let view = self.local.view();
        let bucket = view.bucket(bucket).ok_or_else(unknown_bucket)?;
        let together = &bucket.bucket.policy.together;
        let begun = cursor.block(together, view.layout.has_used(GROWTH_LEVEL));
        let at = region.from(*begun.start()).map(|rest| *rest.start());
        let mut walk =
            Walk { ranges: self, view: &view, bucket, region, read_acks, at, keys: Vec::new(), bytes: 0 };
        let filled = walk.fill(count.clamp(1, limits::SCAN_KEYS_MAX)).await;
        // Keys that were read before a failure are a page, too.
        if walk.at == at {
            filled?;
        }
        walk.finish_block(begun).await?;
        let cursor = walk.at.map_or(Cursor::START, |at| Cursor::of_block(at, together));
        Ok(ScanPage { keys: walk.keys, cursor })
    }

    /// Reads a range of one partition.
    async fn read_range(
        &self,
        read_acks: Option<u8>,
        view: &View,
        bucket: &BucketView,
        range: RangeInclusive<Position>,
        limit: usize,
    ) -> Result<Piece, Error> {
        if !bucket.bucket.policy.is_strong() {
            return self.read_quorum(read_acks, view, bucket, range, limit).await;
        }
        let node = self.source(view, bucket.bucket.id, *range.start())?;
        self.read_replica(node, view, bucket, range, limit).await
    }

    /// Reads a range of one partition from one replica.
    async fn read_replica(
        &self,
        node: NodeId,
        view: &View,
        bucket: &BucketView,
        range: RangeInclusive<Position>,
        limit: usize,
    ) -> Result<Piece, Error> {
        let (from, end) = range.into_inner();
        let (id, local) = (bucket.bucket.id, &self.local);
        if node == local.me && view.is_strong(id) {
            let Keys { keys, next } = self.scan_shard(id, from..=end, limit).await?;
            return Ok(Piece { keys, next, end });
        }
        if node == local.me {
            let now_ms = self.shards.time_ms(id, from);
            let (keys, next) = bucket.bucket.keys(from..=end, limit, now_ms)?;
            if local.view().bits != view.bits {
                return Err(Error::unavailable(
                    "the partition was just split; continue with the same cursor",
                ));
            }
            self.check_still_whole(id, from)?;
            return Ok(Piece { keys, next, end });
        }
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let scan = Scan { bucket: id, from, to: end, limit };
        let silent = "a replica did not answer the scan in time; continue with the same cursor";
        let asked = async {
            local
                .peering
                .ask(node, scan, local.timeouts.request)
                .await
                .map_err(|unanswered| unanswered.or(silent))
        };
        let Keys { keys, next } = match view.is_strong(id) {
            true => self.unless_succeeded((node, id, from), asked).await?,
            false => asked.await?,
        };
        Ok(Piece { keys, next: next.filter(|next| from < *next && *next <= end), end })
    }

    /// Returns a page of this node's keys to a peer.
    pub(super) fn scan_here(&self, scan: &Scan) -> Result<Keys, Error> {
        let view = self.local.view();
        let (bucket, place) = place_of(&view, scan.bucket, scan.from)?;
        if self.local.is_outdated(bucket, place) {
            return Err(crate::failure::outdated());
        }
        if !self.is_whole(&view, scan.bucket, scan.from) {
            let message = "this node does not hold the whole partition; ask another replica";
            return Err(Error::unavailable(message));
        }
        let limit = (scan.limit as usize).clamp(1, limits::PAGE_RECORDS_MAX);
        let (end, behind) = within_partition(scan.from, scan.to, view.bits);
        let now_ms = self.shards.time_ms(scan.bucket, scan.from);
        let (keys, next) = bucket.bucket.keys(scan.from..=end, limit, now_ms)?;
        self.check_still_whole(scan.bucket, scan.from)?;
        Ok(Keys { keys, next: next.or(behind) })
    }

    /// Checks a read of this node's copy afterwards, because a copy that has moved away loses its keys.
    fn check_still_whole(&self, bucket: BucketId, at: Position) -> Result<(), Error> {
        if self.is_whole(&self.local.view(), bucket, at) {
            return Ok(());
        }
        Err(Error::unavailable("a partition has just moved away; continue with the same cursor"))
    }
}

impl Walk<'_> {
    /// Reads until there are `count` keys or enough bytes.
    async fn fill(&mut self, count: usize) -> Result<(), Error> {
        let (ranges, view, bucket) = (self.ranges, self.view, self.bucket);
        let read_acks = self.read_acks;
        let (mut looks, mut at_once) = (0, 1);
        let shards = bucket.shards;
        let bits = shards.map_or(view.bits, |shards| shards.ilog2() as u8);
        while let Some(from) = self.at.filter(|_| looks < LOOKS_PER_PAGE && !self.is_full(count)) {
            let left = count - self.keys.len();
            let parts = self.region.pieces(bits, from, at_once);
            looks += parts.len();
            let pieces: Vec<_> = parts
                .into_iter()
                .map(|range| ranges.read_range(read_acks, view, bucket, range, left))
                .collect();
            let mut pieces = futures::stream::iter(pieces).buffered(at_once);
            at_once = (at_once * 2).min(LOOKS_AT_ONCE);
            while let Some(piece) = pieces.next().await {
                let piece = piece?;
                let is_whole = piece.next.is_none();
                self.take(piece);
                if !is_whole || self.is_full(count) {
                    at_once = 1;
                    break;
                }
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Reads the rest of the block in which the page ends, if a part of it was read. A cursor can only name whole blocks.
    async fn finish_block(&mut self, begun: RangeInclusive<Position>) -> Result<(), Error> {
        let together = &self.bucket.bucket.policy.together;
        let last = self.keys.last().map_or(begun.clone(), |key| together.position(key).block());
        while let Some(at) = self.at.filter(|at| is_within(*at, &begun) || is_within(*at, &last)) {
            let rest = at..=*at.block().end();
            let piece = self
                .ranges
                .read_range(self.read_acks, self.view, self.bucket, rest, limits::PAGE_RECORDS_MAX)
                .await?;
            self.take(piece);
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn is_full(&self, count: usize) -> bool {
        self.keys.len() >= count || self.bytes >= limits::SCAN_PIECE_BYTES
    }

    fn take(&mut self, piece: Piece) {
        self.bytes += piece.keys.iter().map(Bytes::len).sum::<usize>();
        self.keys.extend(piece.keys);
        let behind = piece.end.0.checked_add(1).map(Position);
        let next = piece.next.or(behind).and_then(|next| self.region.from(next));
        self.at = next.map(|rest| *rest.start());
    }
}

/// Whether a position is in a block, but after its first position.
fn is_within(position: Position, block: &RangeInclusive<Position>) -> bool {
    block.contains(&position) && position != *block.start()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_finished_only_if_it_was_begun() {
        let block = Position(1 << 40).block();
        assert!(is_within(Position(block.start().0 + 1), &block) && is_within(*block.end(), &block));
        assert!(!is_within(*block.start(), &block) && !is_within(Position(block.end().0 + 1), &block));
    }
}
