//! Brings all that a read quorum has of some keys into the coordinator's copy, at a cost that grows with the difference.
//!
//! The coordinator sends the digest of each key. A replica with another digest answers with those of its slices. The coordinator then
//! reads the slices that differ from a quorum, which repairs them on both sides. So each slice is either equal on a quorum, or was
//! read from one. Later writes do not make it begin again.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use slipring_model::{BucketId, Error, NodeId, Position, planted, record_name};
use slipring_peering::Peering;
use slipring_replica::{Compared, QuorumReplica, first_of, is_damage};
use slipring_service::keyspace::{HEADER_SLICE, Indexer, Slice, slice_name};
use slipring_service::{Access, Rules, Scope, Search};
use slipring_tasks::Boxed;
use slipring_wire::{Compare, Slices};
use tokio::sync::oneshot;

use crate::batch::Batch;
use crate::copies::{held, wait_for_copy};
use crate::failure::{moving, too_few};
use crate::in_flight::Nodes;
use crate::memory::limit_summaries;
use crate::operation::Operation;
use crate::operation::needs::OnDemand;
use crate::operation::transaction::QuorumTransaction;
use crate::params::RequestParams;
use crate::requests::Requests;
use crate::target::Target;
use slipring_clients::ClientMemory;

/// The approximate bytes of the slices in one read. A replica merges them under one lock.
const REPAIR_BYTES: u64 = 32 * 1024;
/// The most repair reads that are under way at once.
const REPAIRS_MAX: usize = 4;
/// A summary grows for at most this many request timeouts, so that it is ready for a later one.
const SUMMARY_TIMEOUTS: u32 = 60;

/// The keys of which a request needs all cells.
pub(crate) struct WholeKeys {
    pub(crate) headers: Vec<Bytes>,
    /// Present if the request needs their indexes.
    pub(crate) indexer: Option<Indexer>,
    /// Present if it needs their order.
    rules: Option<&'static dyn Rules>,
    /// Whether it also uses other keys.
    pub(crate) has_others: bool,
}

impl WholeKeys {
    pub(crate) fn of(
        transaction: &mut QuorumTransaction,
        bucket: &QuorumReplica,
        now_ms: u64,
    ) -> Option<Self> {
        let first = transaction.steps.first()?;
        if let Some((_, rules)) = first.query().filter(|_| first.found().is_some()) {
            let has_others = transaction.scope().names.iter().any(|name| !record_name::is_cell(name));
            return Some(Self {
                headers: vec![transaction.key().clone()],
                indexer: None,
                rules: Some(rules),
                has_others,
            });
        }
        let OnDemand { uses, indexer, .. } = transaction.on_demand.as_mut()?;
        uses.widen(bucket, now_ms);
        let indexer = (!uses.reconciles).then_some(*indexer);
        let has_others = uses.has_partial_key();
        let headers: Vec<Bytes> = uses.whole().cloned().collect();
        (!headers.is_empty()).then_some(Self { headers, indexer, rules: None, has_others })
    }
}

impl Requests {
    /// Starts the comparison of the whole keys of a request. Returns the request if it has none.
    pub(crate) fn compare_first(self: &Arc<Self>, target: Target<'_>, mut batch: Batch) -> Option<Batch> {
        let now_ms = || self.local.context(&target.bucket.bucket.policy).now_ms;
        let Some(keys) = batch
            .only()
            .as_transaction()
            .and_then(|all| WholeKeys::of(all, target.bucket.bucket.quorum(), now_ms()))
        else {
            return Some(batch);
        };
        let (requests, epoch) = (Arc::clone(self), target.view.epoch());
        self.local.peering.tasks.spawn("comparison of keys", async move {
            let mut aligning = std::pin::pin!(requests.align(batch.params, epoch, &keys));
            let patience = batch.params.deadline.since(requests.local.now());
            let Ok(compared) = tokio::time::timeout(patience, &mut aligning).await else {
                // This also ends the tenure: the summary may take long, and the next coordinator need not wait for it.
                requests.answer(batch, Err(still_reading()));
                return drop(aligning.await);
            };
            // An error would send the request to another coordinator.
            if let Err(error) = &compared
                && requests.local.is_layout_change(error, epoch, batch.params.deadline).await
            {
                return requests.submit_again(batch, epoch + 1);
            }
            let view = requests.local.view();
            match (compared, Target::of(&view, batch.params.bucket, batch.position())) {
                (_, Err(error)) => requests.answer(batch, Err(error)),
                _ if !requests.still_holds(epoch, (batch.params.bucket, batch.position())) => {
                    requests.submit_again(batch, view.epoch_to_wait_for());
                }
                (Err(error), _) if is_damage(&error) => requests.pass_on(batch, &error),
                (Err(error), _) => requests.answer(batch, Err(error)),
                (Ok(()), Ok(target)) if keys.has_others => requests.read(target, batch),
                (Ok(()), Ok(target)) => requests.write(target, batch),
            }
        });
        None
    }

    async fn align(
        self: &Arc<Self>,
        params: RequestParams,
        epoch: u64,
        keys: &WholeKeys,
    ) -> Result<(), Error> {
        let (mut digests, indexer) = (Vec::with_capacity(keys.headers.len()), keys.indexer);
        for key in &keys.headers {
            digests.push((
                key.clone(),
                self.summarized((params.bucket, key), |bucket| bucket.digest_of_key(key, indexer)).await?,
            ));
        }
        // Planted bug: a node counts the members of its own copy without a look at the other replicas.
        while !digests.is_empty() && !planted("CountStaleCopy") {
            let compare = Compare { bucket: params.bucket, epoch, keys: digests };
            let answers = self.ask_quorum(&compare, params).await?;
            let Some(first) = answers.iter().map(|answer| answer.index).min() else { break };
            let (key, _) = compare.keys.get(first as usize).ok_or_else(moving)?;
            if let Compared::Slices(own) =
                self.summarized((params.bucket, key), |bucket| bucket.compare_key(key, None, indexer)).await?
            {
                let theirs =
                    answers.iter().filter(|answer| answer.index == first).map(|answer| &answer.slices);
                self.repair(params, key, differences(&own, theirs)).await?;
            }
            digests = compare.keys.into_iter().skip(first as usize + 1).collect();
        }
        // A repair of the header may have dropped a summary.
        for key in &keys.headers {
            let is_ready = |bucket: &QuorumReplica| match keys.rules {
                Some(rules) => Ok(first_of(bucket, key, &Search::default(), rules)?.map(drop)),
                None => Ok(bucket.digest_of_key(key, indexer)?.map(drop)),
            };
            self.summarized((params.bucket, key), is_ready).await?;
        }
        Ok(())
    }

    /// Calls `look` until this node has read all cells of a key.
    async fn summarized<R>(
        &self,
        (bucket, key): (BucketId, &Bytes),
        look: impl Fn(&QuorumReplica) -> Result<Option<R>, Error>,
    ) -> Result<R, Error> {
        let (position, end) =
            (Position::of(key), self.local.now().after(self.local.timeouts.request * SUMMARY_TIMEOUTS));
        let mut lock = None;
        let mut keeps_lock = false;
        while self.local.now() < end {
            let view = self.local.view();
            let bucket = held(&self.local, &view, bucket, position).map_err(|_| moving())?;
            if let Some(found) = look(bucket.bucket.quorum())? {
                return Ok(found);
            }
            // Keys that do not fit together would displace each other before any is whole, so they are read one after another.
            keeps_lock |= lock.is_some() && limit_summaries(&view, Some(bucket.bucket.quorum()));
            tokio::task::yield_now().await;
            if !keeps_lock {
                drop(lock.take());
                lock = Some(self.summarizing.lock().await);
            }
        }
        Err(still_reading())
    }

    /// The answers of a read quorum that name a difference.
    async fn ask_quorum(&self, compare: &Compare, params: RequestParams) -> Result<Vec<Slices>, Error> {
        let (local, view) = (&self.local, self.local.view());
        let position = compare.keys.first().map(|(key, _)| Position::of(key)).unwrap_or_default();
        let place = Target::of(&view, compare.bucket, position)?.place;
        let (needed, mut answered, mut differing) =
            (place.read_quorums(params.read_acks), Nodes::from(&[local.me]), Vec::new());
        let ask = async |node: NodeId| {
            (node, local.peering.ask(node, compare.clone(), params.deadline.since(local.now())).await)
        };
        let mut answers: FuturesUnordered<_> = place.others(local.me).map(ask).collect();
        while !needed.is_met(|node| answered.contains(&node)) {
            match answers.next().await {
                Some((node, Ok(answer))) => {
                    answered.push(node);
                    differing.extend(answer);
                }
                Some((_, Err(_))) => {}
                None if needed.is_met(|node| local.peering.is_reachable(node)) => return Err(still_reading()),
                None => return Err(too_few(needed.shortfall(|node| answered.contains(&node)))),
            }
        }
        Ok(differing)
    }

    /// Reads slices of a key from a quorum. Each has its number and its bytes.
    async fn repair(
        self: &Arc<Self>,
        params: RequestParams,
        key: &Bytes,
        slices: BTreeMap<u16, u64>,
    ) -> Result<(), Error> {
        let (mut scopes, mut bytes) = (vec![Scope::default(); usize::from(!slices.is_empty())], 0);
        for (number, size) in slices.into_iter().filter(|(number, _)| *number != HEADER_SLICE) {
            if bytes > 0 && bytes + size > REPAIR_BYTES {
                scopes.push(Scope::default());
                bytes = 0;
            }
            bytes += size;
            scopes.last_mut().into_iter().for_each(|scope| scope.whole.push(slice_name(key, number)));
        }
        let read = async |scope: Scope| {
            let (done, result) = oneshot::channel();
            let operation = Repair { key: key.clone(), scope, done: Some(done) };
            let params = RequestParams {
                access: Access::Read,
                is_read: true,
                is_transaction: false,
                stays_here: true,
                is_free: true,
                ..params
            };
            self.submit(Batch::of(params, Position::of(key), operation), &[], None);
            result.await.unwrap_or_else(|_| Err(moving()))
        };
        let mut reads = futures::stream::iter(scopes).map(read).buffer_unordered(REPAIRS_MAX);
        while let Some(result) = reads.next().await {
            result?;
        }
        Ok(())
    }
}

/// The numbers of the slices in which other copies differ from this one, with their largest sizes.
fn differences<'s>(
    own: &BTreeMap<u16, Slice>,
    others: impl Iterator<Item = &'s BTreeMap<u16, Slice>>,
) -> BTreeMap<u16, u64> {
    let mut differing = BTreeMap::new();
    for theirs in others {
        let digest = |slices: &BTreeMap<u16, Slice>, number| slices.get(number).map(|slice| slice.digest);
        for (number, slice) in
            own.iter().chain(theirs).filter(|(number, _)| digest(own, *number) != digest(theirs, *number))
        {
            let bytes = differing.entry(*number).or_default();
            *bytes = slice.bytes.max(*bytes);
        }
    }
    differing
}

/// Returns the first key that differs in this node's copy.
///
/// # Errors
/// This node has no valid copy for the layout of the request, or a cell is damaged.
pub fn compare_here<'a>(
    requests: &'a Requests,
    compare: &'a Compare,
) -> Boxed<'a, Result<Option<Slices>, Error>> {
    Boxed::new(async move {
        requests.local.peering.check_may_serve()?;
        for (index, (key, digest)) in (0..).zip(&compare.keys) {
            wait_for_copy(&requests.local, compare.bucket, compare.epoch, Position::of(key)).await?;
            let look = |bucket: &QuorumReplica| bucket.compare_key(key, Some(*digest), None);
            let compared = requests.summarized((compare.bucket, key), look).await?;
            if !requests.still_holds(compare.epoch, (compare.bucket, Position::of(key))) {
                return Err(moving());
            }
            if let Compared::Slices(slices) = compared {
                return Ok(Some(Slices { index, slices }));
            }
        }
        Ok(None)
    })
}

fn still_reading() -> Error {
    Error::unavailable(
        "the replicas have not read and compared all cells of the key in time; nothing was done, try again",
    )
}

/// A read that is made only for its repairs. It never leaves this node.
struct Repair {
    key: Bytes,
    scope: Scope,
    done: Option<oneshot::Sender<Result<(), Error>>>,
}

impl Operation for Repair {
    fn key(&self) -> &Bytes {
        &self.key
    }

    fn scope(&self) -> Scope {
        self.scope.clone()
    }

    fn access(&self) -> Access {
        Access::Read
    }

    fn encode(&self, _: &mut Vec<u8>) -> Result<(), Error> {
        Err(moving())
    }

    fn encode_response(&self, _: &mut Vec<u8>) -> Result<(), Error> {
        Err(moving())
    }

    fn take_response(&mut self, _: Bytes) -> Result<(), Error> {
        Err(moving())
    }

    fn answer(&mut self, result: Result<(), Error>, _: &Peering, _: &ClientMemory) {
        // The comparison may have ended with the error of another read.
        drop(self.done.take().map(|done| done.send(result)));
    }
}
