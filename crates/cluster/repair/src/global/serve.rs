//! Answers another cluster for the whole of this one: the node that is asked passes each question on to the replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, Error, NodeId, Position};
use slipring_replica::{Class, View};
use slipring_requests::Requests;
use slipring_ring::Kinship;
use slipring_tasks::{Boxed, try_join_all};
use slipring_wire::{Differences, Digests, Sums};

use super::Global;
use super::message::{self, Named, Question};
use super::upgrade::needs_upgrade;
use crate::anti_entropy::{RANGES_MAX, unknown_bucket};
use crate::spread::spread;

const SILENT: &str = "a replica does not answer";

impl Global {
    /// Answers a question of another member.
    ///
    /// # Errors
    /// `Unavailable`: this node serves no copy, so the asker should choose another one.
    pub fn answer<'a>(
        &'a self,
        requests: &'a Arc<Requests>,
        question: &'a [u8],
    ) -> Boxed<'a, Result<Bytes, Error>> {
        Boxed::new(async move {
            self.local.peering.check_may_serve().inspect_err(|_| _ = self.metrics.refused.inc())?;
            Ok(self.try_to_answer(requests, question).await.unwrap_or_else(|error| {
                self.metrics.refused.inc();
                tracing::debug!(%error, "a question of another cluster is refused");
                message::encode(&Err::<(), _>(error))
            }))
        })
    }

    async fn try_to_answer(&self, requests: &Arc<Requests>, question: &[u8]) -> Result<Bytes, Error> {
        let view = self.local.view();
        let (question, their_level) = Question::decode_with_level(question)?;
        if let Question::Store(named, _) | Question::Page(named, ..) = &question {
            self.check_seat(&view)?;
            let own_level = view.layout.cell_level(self.admit(&view, named)?);
            if own_level != their_level {
                return Err(needs_upgrade(own_level.max(their_level), "every cluster"));
            }
        }
        match question {
            Question::WithIntents(_) | Question::AtLevel(..) => {
                Err(Error::unavailable("the question is malformed"))
            }
            Question::Catalogue(member, theirs) => answer(self.catalogue(member, theirs)?),
            Question::Store(named, records) => {
                answer(spread((&self.local, &self.hints), &view, self.admit(&view, &named)?, records).await?)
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
                true => self.anti_entropy.sums(question).await?,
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
        self.page_on(self.replica_of(view, page.bucket, page.from)?, page).await
    }

    /// Compares a page with one replica.
    pub(super) async fn page_on(&self, replica: NodeId, page: Digests) -> Result<Differences, Error> {
        let local = &self.local;
        match replica {
            node if node == local.me => {
                local.stores.budget.run(Class::Asked, || self.anti_entropy.compare_page(page)).await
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

fn answer(answer: impl serde::Serialize) -> Result<Bytes, Error> {
    Ok(message::encode(&Ok::<_, Error>(answer)))
}
