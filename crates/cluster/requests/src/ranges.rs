//! Requests on many keys: pages of keys, counts, and the deletion of every key.
//!
//! A cursor is a position on the ring, so it means the same on every node and after every restart. Scans and counts ask the leader of
//! a shard, or a read quorum of a partition. A key that exists during the whole scan is returned at least once.

mod clear;
mod count;
mod largest;
mod leaders;
mod region;
mod scan;

use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use slipring_model::{BucketId, Error, Moment, NodeId, Position};
use slipring_replica::{BucketView, Place, View};
use slipring_tasks::Boxed;
use slipring_wire::{RangeRequest, Reply};

use crate::failure::unknown_bucket;
use crate::local_node::LocalNode;
use crate::protocol::Protocol;
use crate::requests::HintSink;

pub use count::Counted;
pub use region::Region;
pub use scan::ScanPage;

/// Knows the leaders of the shards of strong buckets.
pub trait ShardLeaders: Send + Sync {
    /// The leader of the shard with a position, as far as this node knows.
    fn leader(&self, bucket: BucketId, position: Position) -> Option<NodeId>;

    /// The time by which the values at a position expire, in Unix milliseconds. This node must be their source.
    fn time_ms(&self, bucket: BucketId, position: Position) -> u64;

    /// Confirms the lead of this node over its shards in a range, as for a read.
    fn confirm_own(&self, bucket: BucketId, range: RangeInclusive<Position>) -> Boxed<'_, Result<(), Error>>;
}

/// The keys of whole ranges, for clients of this node and for peers that read its copies.
pub struct Ranges {
    local: LocalNode,
    hints: Arc<dyn HintSink>,
    shards: Arc<dyn ShardLeaders>,
    /// Until then, a clearing waits for no replica beyond the quorum.
    hurries_until: Mutex<Moment>,
}

impl Ranges {
    /// Creates the ranges of a node.
    #[must_use]
    pub fn new(local: LocalNode, hints: Arc<dyn HintSink>, shards: Arc<dyn ShardLeaders>) -> Self {
        Self { local, hints, shards, hurries_until: Mutex::default() }
    }

    /// Answers a peer that reads a range of this node's copies.
    ///
    /// # Errors
    /// `Unavailable`: this node may not serve, or has no such copy.
    pub fn serve(&self, request: RangeRequest) -> Result<Reply, Error> {
        self.local.peering.check_may_serve()?;
        match request {
            RangeRequest::Scan(scan) => self.scan_here(&scan).map(Reply::Keys),
            RangeRequest::Count(count) => self.count_here(&count).map(Reply::Count),
        }
    }

    /// The node that answers for a position: the first healthy replica, or the leader of a shard.
    fn source(&self, view: &View, bucket: BucketId, at: Position) -> Result<NodeId, Error> {
        let (known, place) = place_of(view, bucket, at)?;
        match Protocol::of(known).source(&self.local, known, place, || self.shards.leader(bucket, at)) {
            Err(_) if self.local.may_serve_alone(view, bucket, place) => Ok(self.local.me),
            source => source,
        }
    }

    /// Whether this node has all records at a position, and may serve them.
    fn is_whole(&self, view: &View, bucket: BucketId, at: Position) -> bool {
        self.source(view, bucket, at) == Ok(self.local.me)
    }
}

/// The bucket, and the place of the partition that contains a position.
fn place_of(view: &View, bucket: BucketId, at: Position) -> Result<(&BucketView, &Place), Error> {
    view.place(bucket, at).ok_or_else(unknown_bucket)
}

/// Returns the end of a range within its first partition, and the position where the rest begins. A peer that does not
/// know of a split asks for more than one partition, and this node may not hold the rest.
fn within_partition(from: Position, to: Position, bits: u8) -> (Position, Option<Position>) {
    let end = from.partition(bits).end(bits).min(to);
    (end, (end < to).then(|| Position(end.0 + 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_ends_with_its_partition() {
        let half = 1 << 63;
        let within = |from, to, bits| {
            let (end, rest) = within_partition(Position(from), Position(to), bits);
            (end.0, rest.map(|position| position.0))
        };
        assert_eq!(within(7, half - 1, 1), (half - 1, None), "both nodes know the same partitions");
        assert_eq!(
            within(7, half - 1, 2),
            (half / 2 - 1, Some(half / 2)),
            "the peer does not know of a split"
        );
        assert_eq!(within(7, half / 2 - 1, 1), (half / 2 - 1, None), "this node does not know of a split");
        assert_eq!(within(half + 1, u64::MAX, 1), (u64::MAX, None));
    }
}
