//! Scans and counts in a strong bucket. The leader confirms its lead itself, so another node pays only one round trip more.
//!
//! Invariant: this node has led the shard before the confirmation and after the read.

use std::ops::RangeInclusive;
use std::time::Duration;

use slipring_model::{BucketId, Error, NodeId, PartitionId, Position, limits};
use slipring_tasks::Boxed;
use slipring_wire::{Count, Keys, RangeRequest, Reply};

use super::{Ranges, place_of};

/// The most pieces of a shard that one scan reads.
const PIECES_MAX: usize = 256;
/// A node that waits for a leader looks for a successor at this interval.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

impl Ranges {
    /// Whether a peer's request needs [`Ranges::serve_as_leader`].
    #[must_use]
    pub fn needs_leader(&self, request: &RangeRequest) -> bool {
        let bucket = match request {
            RangeRequest::Scan(scan) => scan.bucket,
            RangeRequest::Count(count) => count.bucket,
        };
        self.local.routing.load().is_strong(bucket)
    }

    /// As [`Ranges::serve`], for a strong bucket.
    ///
    /// # Errors
    /// `Unavailable`: this node does not lead.
    pub fn serve_as_leader(&self, request: RangeRequest) -> Boxed<'_, Result<Reply, Error>> {
        Boxed::new(async move {
            self.local.peering.check_may_serve()?;
            match request {
                RangeRequest::Scan(scan) => self
                    .scan_shard(scan.bucket, scan.from..=scan.to, scan.limit as usize)
                    .await
                    .map(Reply::Keys),
                RangeRequest::Count(count) => self.count_shards(&count).await.map(Reply::Count),
            }
        })
    }

    /// The first keys of a range, as far as it lies in one shard.
    pub(super) async fn scan_shard(
        &self,
        id: BucketId,
        range: RangeInclusive<Position>,
        limit: usize,
    ) -> Result<Keys, Error> {
        let (from, to) = range.into_inner();
        self.check_leads(id, from)?;
        self.shards.confirm_own(id, from..=from).await?;
        let view = self.local.view();
        let known = place_of(&view, id, from)?.0;
        let bucket = &known.bucket;
        let shards = known.shards.unwrap_or(1);
        let end = to.min(*Position::of_shard(from.shard(shards), shards).end());
        let limit = limit.clamp(1, limits::PAGE_RECORDS_MAX);
        let now_ms = self.shards.time_ms(id, from);
        let mut page = Keys { keys: Vec::new(), next: Some(from) };
        let mut pieces = 0;
        let mut bytes = 0;
        while let Some(at) = page.next.filter(|at| *at <= end)
            && page.keys.len() < limit
            && pieces < PIECES_MAX
            && bytes < limits::SCAN_PIECE_BYTES
        {
            let partition = at.partition(view.bits);
            if bucket.has_no_keys(partition) {
                page.next = partition.end(view.bits).min(end).0.checked_add(1).map(Position);
                continue;
            }
            // A piece may span partitions, because its start costs as much as twenty keys.
            let (keys, rest) = bucket.keys(at..=end, limit - page.keys.len(), now_ms)?;
            bytes += keys.iter().map(|key| key.len()).sum::<usize>();
            page.keys.extend(keys);
            page.next = rest.or(end.0.checked_add(1).map(Position));
            pieces += 1;
            tokio::task::coop::consume_budget().await;
            if rest.is_some() && page.keys.len() < limit {
                tokio::task::yield_now().await;
            }
        }
        if self.local.view().bits != view.bits {
            return Err(Error::unavailable("the partition was just split; continue with the same cursor"));
        }
        self.check_leads(id, from)?;
        page.next = page.next.filter(|next| *next <= to);
        Ok(page)
    }

    pub(super) async fn count_shards(&self, count: &Count) -> Result<u64, Error> {
        // This also checks the partitions.
        self.count_here(&Count { partitions: Vec::new(), ..*count })?;
        let shards = self.local.view().bucket(count.bucket).and_then(|known| known.shards).unwrap_or(1);
        let shift = u32::from(count.bits).saturating_sub(shards.ilog2());
        let firsts =
            count.partitions.chunk_by(|one, next| one >> shift == next >> shift).filter_map(<[u16]>::first);
        let known = firsts.filter(|partition| u32::from(**partition) < 1 << count.bits);
        let starts: Vec<_> = known.map(|partition| PartitionId(*partition).start(count.bits)).collect();
        let check_leads = || starts.iter().try_for_each(|start| self.check_leads(count.bucket, *start));
        check_leads()?;
        self.shards.confirm_own(count.bucket, Position(0)..=Position(u64::MAX)).await?;
        let total = self.count_here(count)?;
        check_leads().map(|()| total)
    }

    /// Waits for the answer of a node, unless another one takes over the shard at a position. A silent leader may never answer.
    pub(super) async fn unless_succeeded<R>(
        &self,
        (node, bucket, at): (NodeId, BucketId, Position),
        answer: impl Future<Output = Result<R, Error>>,
    ) -> Result<R, Error> {
        let succession = async {
            while self.shards.leader(bucket, at).is_none_or(|leader| leader == node) {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            answer = answer => answer,
            () = succession => Err(no_leader()),
        }
    }

    fn check_leads(&self, bucket: BucketId, at: Position) -> Result<(), Error> {
        if self.is_whole(&self.local.view(), bucket, at) { Ok(()) } else { Err(no_leader()) }
    }
}

fn no_leader() -> Error {
    Error::unavailable("the shard has just got another leader; try again")
}
