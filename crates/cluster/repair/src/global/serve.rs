//! Answers another cluster for the whole of this one: the node that is asked passes each question on to the replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, limits};
use slipring_replica::{Class, Refusal, View, Writer};
use slipring_requests::{HintSink, LocalNode, Requests};
use slipring_ring::Kinship;
use slipring_wire::{Ack, Differences, Digests, Packed, Reply, Request, StoreMany, Sums};
use tokio::sync::oneshot;

use super::Global;
use super::message::{self, Named, Question, Records};
use crate::exchange::{RANGES_MAX, unknown_bucket};
use crate::hints::Hints;

const SILENT: &str = "a replica does not answer";

impl Global {
    /// Answers a question of another member.
    ///
    /// # Errors
    /// `Unavailable`: this node serves no copy, so the asker should choose another one.
    pub async fn answer(&self, requests: &Arc<Requests>, question: &[u8]) -> Result<Bytes, Error> {
        self.local.peering.check_may_serve().inspect_err(|_| _ = self.metrics.refused.inc())?;
        Ok(self.try_to_answer(requests, question).await.unwrap_or_else(|error| {
            self.metrics.refused.inc();
            tracing::debug!(%error, "a question of another cluster is refused");
            message::encode(&Err::<(), _>(error))
        }))
    }

    async fn try_to_answer(&self, requests: &Arc<Requests>, question: &[u8]) -> Result<Bytes, Error> {
        let view = self.local.view();
        match message::decode(question)? {
            Question::Catalogue(member, theirs) => answer(self.catalogue(member, theirs)?),
            Question::Store(named, records) => {
                answer(self.store_here(&view, self.admit(&view, &named)?, records).await?)
            }
            Question::Sums(named, ranges) => {
                answer(self.sums_here(&view, self.admit(&view, &named)?, ranges).await?)
            }
            Question::Page(named, (from, to), entries) => answer(
                self.page_here(&view, Digests { bucket: self.admit(&view, &named)?, from, to, entries })
                    .await?,
            ),
            Question::Prepare(named, epoch, step) => {
                answer(self.prepare(requests, &named, epoch, step).await?)
            }
        }
    }

    /// The bucket of a question, unless the asker has an earlier round or another history. This is the fence between clusters.
    fn admit(&self, view: &View, (name, theirs): &Named) -> Result<BucketId, Error> {
        let (bucket, _) = view.layout.bucket_named(&name.to_string()).ok_or_else(unknown_bucket)?;
        match view.layout.lineage(bucket).map(|own| own.to(*theirs)) {
            Some(Kinship::Same) => Ok(bucket),
            Some(Kinship::Behind) => {
                self.neighbours().iter().for_each(|neighbour| neighbour.is_doubted.notify_one());
                Ok(bucket)
            }
            _ => Err(Error::unavailable("the clusters have different rounds of the purge")),
        }
    }

    /// Sends cells to their replicas. Returns the number of those that no write quorum has stored.
    ///
    /// # Errors
    /// A replica has a later layout, so the cells must be read again.
    pub(super) async fn store_here(
        &self,
        view: &View,
        bucket: BucketId,
        records: Records,
    ) -> Result<u64, Error> {
        let (mut quorums, mut shares) = (Vec::new(), BTreeMap::<NodeId, Vec<usize>>::new());
        for (index, (name, _)) in records.iter().enumerate() {
            if name.len() > limits::RECORD_NAME_BYTES_MAX {
                return Err(Error::new(ErrorKind::Invalid, "a key is too long; nothing was stored"));
            }
            let (_, place) = view.place(bucket, Position::of(name)).ok_or_else(unknown_bucket)?;
            place.members().for_each(|node| shares.entry(node).or_default().push(index));
            quorums.push((place.write_quorums(None), Vec::new()));
        }
        let (records, mut answers) = (Arc::new(records), FuturesUnordered::new());
        for (node, share) in shares {
            for some in share.chunks(limits::TURN_REQUESTS_MAX) {
                let (local, hints, (done, answer)) =
                    (self.local.clone(), Arc::clone(&self.hints), oneshot::channel());
                let (records, some, epoch) = (Arc::clone(&records), some.to_vec(), view.epoch());
                answers.push(answer);
                // A slow replica delays no answer, and still gets its hints.
                self.local.peering.tasks.spawn("writes of another cluster", async move {
                    let rows: Vec<_> = some.iter().filter_map(|index| records.get(*index)).collect();
                    let acks = store_on((&local, &hints), node, (bucket, epoch), &rows).await;
                    drop(done.send((node, some.into_iter().zip(acks).collect::<Vec<_>>())));
                });
            }
        }
        let is_met = |(quorums, stored): &(slipring_replication::Quorums, Vec<NodeId>)| {
            quorums.is_met(|node| stored.contains(&node))
        };
        let mut is_stale = false;
        while !quorums.iter().all(is_met)
            && let Some(answer) = answers.next().await
        {
            let Ok((node, acks)) = answer else { continue };
            for (index, ack) in acks {
                is_stale |= matches!(ack, Ack::Again { .. });
                quorums
                    .get_mut(index)
                    .into_iter()
                    .for_each(|(_, stored)| stored.extend((ack == Ack::Stored).then_some(node)));
            }
        }
        match quorums.iter().filter(|record| !is_met(record)).count() as u64 {
            1.. if is_stale => Err(Error::unavailable("the layout has changed; try again")),
            failed => Ok(failed),
        }
    }

    /// The sums of the first ranges, each from one replica.
    async fn sums_here(
        &self,
        view: &View,
        bucket: BucketId,
        mut ranges: Vec<(Position, Position)>,
    ) -> Result<Vec<Option<[u64; 3]>>, Error> {
        ranges.truncate(RANGES_MAX);
        let mut shares = BTreeMap::<NodeId, (Vec<usize>, Vec<_>)>::new();
        for (index, range) in ranges.iter().enumerate() {
            let (indices, share) = shares.entry(self.replica_of(view, bucket, range.0)?).or_default();
            indices.push(index);
            share.push(*range);
        }
        let ask = async |(node, (indices, ranges)): (NodeId, (Vec<usize>, _))| {
            let (local, question) = (&self.local, Sums { bucket, ranges });
            let sums = match node == local.me {
                true => self.exchange.sums(question).await?,
                false => local
                    .peering
                    .ask(node, question, local.timeouts.request * 4)
                    .await
                    .map_err(|why| why.or(SILENT))?,
            };
            Ok::<_, Error>(indices.into_iter().zip(sums))
        };
        let sums: BTreeMap<usize, _> =
            try_join_all(shares.into_iter().map(ask)).await?.into_iter().flatten().collect();
        Ok((0..ranges.len()).map_while(|index| sums.get(&index).copied()).collect())
    }

    async fn page_here(&self, view: &View, page: Digests) -> Result<Differences, Error> {
        let local = &self.local;
        match self.replica_of(view, page.bucket, page.from)? {
            node if node == local.me => {
                local.stores.budget.run(Class::Asked, || self.exchange.compare_page(page)).await
            }
            node => {
                local.peering.ask(node, page, local.timeouts.request * 4).await.map_err(|why| why.or(SILENT))
            }
        }
    }

    /// The first replica of a position that is up.
    fn replica_of(&self, view: &View, bucket: BucketId, position: Position) -> Result<NodeId, Error> {
        let (_, place) = view.place(bucket, position).ok_or_else(unknown_bucket)?;
        let is_up = |node: &NodeId| *node == self.local.me || self.local.peering.is_up(*node);
        place.replicas.iter().copied().find(is_up).ok_or_else(|| Error::unavailable(SILENT))
    }
}

/// Merges cells on one replica, and keeps hints for those that it has not stored.
async fn store_on(
    (local, hints): (&LocalNode, &Hints),
    node: NodeId,
    (bucket, epoch): (BucketId, u64),
    rows: &[&(Bytes, Bytes)],
) -> Vec<Ack> {
    if node == local.me {
        return store_on_self(local, (bucket, epoch), rows)
            .await
            .unwrap_or_else(|_| vec![Ack::Failed; rows.len()]);
    }
    let cells = Packed::of(rows.iter().map(|(name, cell)| [&name[..], &cell[..]]));
    let request = Request::StoreMany(StoreMany { bucket, epoch, is_overwrite: false, cells });
    let acks = match local.peering.request(node, request, local.timeouts.request * 2).await {
        Some(Reply::Stored) => vec![Ack::Stored; rows.len()],
        Some(Reply::Acks(acks)) if acks.len() == rows.len() => acks,
        _ => vec![Ack::Failed; rows.len()],
    };
    let view = local.view();
    for ((name, _), _) in rows.iter().zip(&acks).filter(|(_, ack)| **ack != Ack::Stored) {
        // A hint needs a copy. Exchanges bring the other cells.
        if view.place(bucket, Position::of(name)).is_some_and(|(_, place)| place.mine.is_some()) {
            hints.keep(node, bucket, name);
        }
    }
    acks
}

async fn store_on_self(
    local: &LocalNode,
    (bucket, epoch): (BucketId, u64),
    rows: &[&(Bytes, Bytes)],
) -> Result<Vec<Ack>, Error> {
    let bucket = Arc::clone(&local.view().bucket(bucket).ok_or_else(unknown_bucket)?.bucket);
    let rows = rows.iter().map(|(name, cell)| (Position::of(name), (name, cell)));
    let merged =
        Writer::change_all(&bucket, rows, |writer, at, (name, cell)| writer.merge(at, name, cell, epoch));
    local.stores.syncer.mark_dirty();
    local.stores.durable(&bucket).await?;
    let ack = |merged| match merged {
        Ok(_) => Ack::Stored,
        Err(Refusal::Stale) => Ack::Again { epoch },
        Err(Refusal::Failed(_)) => {
            local.stores.note_refusal();
            Ack::Failed
        }
    };
    Ok(merged.into_iter().map(ack).collect())
}

fn answer(answer: impl serde::Serialize) -> Result<Bytes, Error> {
    Ok(message::encode(&Ok::<_, Error>(answer)))
}
