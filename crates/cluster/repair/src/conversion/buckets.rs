//! The two buckets of a conversion, as its driver reads and writes them.
//!
//! Invariant: a read asks every replica of a quorum bucket, because a client may have waited for only one of them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use slipring_model::{BucketId, Error, NodeId, Position, planted};
use slipring_requests::{Region, ShardLeaders};
use slipring_ring::Conversion;
use slipring_service::keyspace::KeyCopy;
use slipring_tasks::try_join_all;

use super::member::{Converter, outdated};
use super::message::{Question, RawPage, Read, Selector, Task};
use super::translate::{Record, WRITE_WEIGHT_MAX, weight};

#[derive(Clone, Copy)]
pub(super) struct Buckets<'c> {
    pub(super) converter: &'c Converter,
    /// As at the beginning of the current attempt.
    pub(super) conversion: Conversion,
}

/// The selected records that are left to read.
pub(super) struct Scan(Read);

pub(super) struct Page {
    /// In the order of their positions.
    pub(super) records: Vec<Record>,
    /// The position of the rest.
    pub(super) next: Option<Position>,
    /// Whether all asked nodes have given the same answer.
    pub(super) is_unanimous: bool,
}

impl Scan {
    /// Two ranges must be equal or apart.
    pub(super) fn new(bucket: BucketId, mut selectors: Vec<Selector>) -> Self {
        selectors.sort_by_key(|selector| (selector.start(), Reverse(selector.end())));
        selectors.dedup_by(|later, kept| matches!(kept, Selector::Range(_, end) if later.end() <= *end));
        Self(Read { bucket, selectors })
    }

    pub(super) fn is_done(&self) -> bool {
        self.0.selectors.is_empty()
    }

    fn advance(&mut self, next: Option<Position>) {
        let selectors = &mut self.0.selectors;
        selectors.retain(|selector| !is_before(selector.end(), next));
        if let Some((Selector::Range(start, _), next)) = selectors.first_mut().zip(next) {
            *start = next.max(*start);
        }
    }
}

/// Whether a position lies before the rest of a scan.
pub(super) fn is_before(position: Position, next: Option<Position>) -> bool {
    next.is_none_or(|next| position < next)
}

impl Buckets<'_> {
    pub(super) async fn ask_all<A: DeserializeOwned + Send>(&self, task: Task) -> Result<Vec<A>, Error> {
        self.converter.ask_all(&self.question(task)).await
    }

    async fn ask<A: DeserializeOwned>(&self, node: NodeId, task: Task) -> Result<A, Error> {
        self.converter.ask(node, &self.question(task)).await
    }

    fn question(&self, task: Task) -> Question {
        Question::Task { epoch: self.converter.local.view().epoch(), attempt: self.conversion.attempt, task }
    }

    /// The first records of a range within one partition.
    pub(super) async fn first_page(
        &self,
        bucket: BucketId,
        start: Position,
        end: Position,
    ) -> Result<Page, Error> {
        self.next_page(&mut Scan::new(bucket, vec![Selector::Range(start, end)])).await
    }

    pub(super) async fn next_page(&self, scan: &mut Scan) -> Result<Page, Error> {
        let bucket = scan.0.bucket;
        let view = self.converter.local.view();
        // Planted bug: the last copy of a conversion reads only one replica.
        let asks_one = planted("LastCopyFromOneReplica") && view.layout.conversion_fence().is_some();
        let mut shares = BTreeMap::<NodeId, Vec<Selector>>::new();
        for selector in &scan.0.selectors {
            let (known, place) = view.place(bucket, selector.start()).ok_or_else(outdated)?;
            if known.bucket.policy.is_strong() {
                shares
                    .entry(self.leader(bucket, selector.start()).await?)
                    .or_default()
                    .push(selector.clone());
                continue;
            }
            for node in place.replicas.iter().rev().take(if asks_one { 1 } else { usize::MAX }) {
                shares.entry(*node).or_default().push(selector.clone());
            }
        }
        let read = |(node, selectors)| self.ask(node, Task::Read(Read { bucket, selectors }));
        let mut answers: Vec<RawPage> =
            try_join_all(shares.into_iter().map(read).collect::<Vec<_>>()).await?;
        answers.dedup();
        let is_unanimous = answers.len() <= 1;
        let next = answers.iter().filter_map(|answer| answer.next).min();
        let mut records = Vec::new();
        for (name, stored) in answers.into_iter().flat_map(|answer| answer.records) {
            let position = Position::of(&name);
            let (_, place) = view.place(bucket, position).ok_or_else(outdated)?;
            if is_before(position, next) {
                records.push(Record { position, name, versions: vec![stored], seen: place.floors.seen });
            }
        }
        records.sort_by(|one, other| (one.position, &one.name).cmp(&(other.position, &other.name)));
        records.dedup_by(|later, kept| kept.absorb(later));
        scan.advance(next);
        Ok(Page { records, next, is_unanimous })
    }

    async fn leader(&self, bucket: BucketId, position: Position) -> Result<NodeId, Error> {
        let shards = &self.converter.shards;
        if shards.leader(bucket, position).is_none() {
            shards.confirm_leaders(bucket, &Region::whole()).await?;
        }
        shards
            .leader(bucket, position)
            .ok_or_else(|| Error::unavailable("a shard has no leader; see `slipring status`"))
    }

    /// Gives every replica of the target these records, so that a later write replaces all their versions.
    pub(super) async fn repair(&self, records: &[Record]) -> Result<(), Error> {
        let view = self.converter.local.view();
        if view
            .layout
            .conversions()
            .running()
            .is_none_or(|running| running.attempt != self.conversion.attempt)
        {
            return Err(outdated());
        }
        let copies: Vec<_> = records.iter().map(Record::merged_copy).collect::<Result<_, _>>()?;
        self.converter.replicate(&view, self.conversion.target, &copies, None).await
    }

    /// Writes to the target in order. Returns the target's names of the keys that may have lost their earlier parts.
    pub(super) async fn write(&self, copies: Vec<KeyCopy>) -> Result<Vec<Bytes>, Error> {
        let view = self.converter.local.view();
        let mut shares = BTreeMap::<Destination, Vec<KeyCopy>>::new();
        for mut copy in copies {
            copy.rename(view.layout.together(self.conversion.target));
            let position = Position::of(&copy.header.name);
            let (known, place) = view.place(self.conversion.target, position).ok_or_else(outdated)?;
            let destination = match known.shards {
                Some(count) => Destination::Shard(position.shard(count)),
                // Only a replica that has seen all earlier writes of a key replaces them.
                None => Destination::Coordinator(*place.replicas.first().ok_or_else(outdated)?),
            };
            shares.entry(destination).or_default().push(copy);
        }
        let writes: Vec<_> = shares.into_iter().map(|(to, copies)| self.write_to(to, copies)).collect();
        Ok(try_join_all(writes).await?.concat())
    }

    async fn write_to(&self, to: Destination, copies: Vec<KeyCopy>) -> Result<Vec<Bytes>, Error> {
        let Conversion { target, attempt, .. } = self.conversion;
        let mut broken = Vec::new();
        let mut copies = copies.into_iter().peekable();
        while let Some(first) = copies.next() {
            let mut total = weight(&first);
            let mut batch = vec![first];
            while let Some(copy) = copies.next_if(|copy| total + weight(copy) <= WRITE_WEIGHT_MAX) {
                total += weight(&copy);
                batch.push(copy);
            }
            let continued: Vec<Bytes> =
                batch.iter().filter(|copy| copy.continues).map(|copy| copy.header.name.clone()).collect();
            let skipped: u64 = match to {
                Destination::Shard(number) => {
                    self.converter.shards.backup(target, number)?.overwrite(attempt, batch).await?
                }
                Destination::Coordinator(node) => self.ask(node, Task::Write(batch)).await?,
            };
            if skipped > 0 {
                broken.extend(continued);
            }
        }
        Ok(broken)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Destination {
    Shard(u8),
    Coordinator(NodeId),
}
