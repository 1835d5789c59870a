//! Sloppy quorums: the choice of stand-ins, their answers to coordinators, and the question whether any still holds a write.
//!
//! Stand-ins take part only in reads, blind writes and deletions of one header, and only after too many replicas have failed. They get
//! the same messages as replicas.
//!
//! Invariant: once a node has reported its count under a layout, it holds no further write that this layout fences.

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, limits};
use slipring_replica::{LockedStandIn, Refusal, StandInStore, View, Waiter, damaged};
use slipring_replication::Quorums;
use slipring_service::{Access, Cell, digest_of};
use slipring_tasks::{Boxed, join_all};
use slipring_wire::{CopyRequest, CountHeld, Reply};

use crate::batch::Batch;
use crate::failure::unknown_bucket;
use crate::local_node::LocalNode;
use crate::params::Origin;
use crate::target::Target;

/// The most stand-ins that a request tries. They suffice for the largest quorum.
const CANDIDATES_MAX: usize = limits::REPLICAS_MAX as usize + 1;

/// The reachable stand-ins of a key. They follow its slot on the ring of node ids, so reads ask the nodes that took the writes.
pub(crate) fn candidates(local: &LocalNode, target: Target<'_>) -> impl Iterator<Item = NodeId> {
    let ring = &target.bucket.stand_ins;
    let (before, after) = ring.split_at(usize::from(target.position.slot().0) % ring.len().max(1));
    let is_free = move |node: &NodeId| target.place.members().all(|replica| replica != *node);
    let is_up = |node: &NodeId| {
        if *node == local.me { local.peering.may_serve() } else { local.peering.is_reachable(*node) }
    };
    after.iter().chain(before).copied().filter(is_free).filter(is_up).take(CANDIDATES_MAX)
}

/// The same quorums with all stand-ins, if they are met only with those.
pub(crate) fn widen(local: &LocalNode, target: Target<'_>, quorums: Quorums) -> Quorums {
    let is_up = |node| local.peering.is_reachable(node);
    if !target.place.is_sloppy || quorums.is_met(is_up) {
        return quorums;
    }
    let mut widened = quorums.clone();
    for node in candidates(local, target) {
        widened.add_stand_in(node);
    }
    if widened.is_met(is_up) { widened } else { quorums }
}

/// Whether stand-ins may take part in the only request of a batch. The repair before a transaction is a read without a service.
pub(crate) fn may_serve(batch: &mut Batch) -> bool {
    batch.params.access != Access::ReadModifyWrite && !batch.is_shared && !batch.only().service().is_empty()
}

/// Whether the only request of a batch is a deletion that may become a blind write, if its replicas have no quorum.
pub(crate) fn may_delete(target: Target<'_>, batch: &mut Batch) -> bool {
    target.place.is_sloppy && !batch.is_shared && batch.only().is_deletion()
}

/// The stand-in that coordinates a request for which no replica is left. `refusal` is that of the last node in `tried`.
pub(crate) fn coordinator(
    local: &LocalNode,
    target: Target<'_>,
    batch: &mut Batch,
    tried: &[NodeId],
    refusal: Option<&Error>,
) -> Option<NodeId> {
    // Clients of a busy or full replica must back off.
    let is_replica_busy = refusal.is_some_and(|error| error.kind == ErrorKind::Overloaded)
        && tried.last().is_some_and(|node| target.place.is_held_by(*node));
    if !target.place.is_sloppy || is_replica_busy || !(may_serve(batch) || may_delete(target, batch)) {
        return None;
    }
    match batch.params.origin {
        Origin::PeerWithoutReplicas => target.bucket.stand_ins.contains(&local.me).then_some(local.me),
        _ if batch.params.stays_here => None,
        _ => candidates(local, target).find(|node| !tried.contains(node)),
    }
}

/// Locks the held cells for a write under the layout `epoch`.
pub(crate) fn admit<'s>(
    local: &'s LocalNode,
    target: Target<'s>,
    epoch: u64,
) -> Result<LockedStandIn<'s>, Refusal> {
    let held = local.stores.stand_in.lock(&target.bucket.bucket)?;
    // A count takes the same lock, so it either includes this write, or its layout shows here.
    let view = local.routing.load();
    let (bucket, place) = view.place(target.bucket.bucket.id, target.position).ok_or_else(unknown_bucket)?;
    if epoch < place.since {
        return Err(Refusal::Stale);
    }
    bucket.bucket.capture.check_unsealed()?;
    if !bucket.stand_ins.contains(&local.me) {
        return Err(
            Error::unavailable("this node gives its data away, so it stands in for no replica").into()
        );
    }
    Ok(held)
}

/// Answers a coordinator about a key of which this node is no replica. Returns no reply if the reply must wait for the disk.
pub(crate) fn serve(
    local: &LocalNode,
    target: Target<'_>,
    request: &CopyRequest,
    waiter: Waiter,
) -> Result<Option<Reply>, Refusal> {
    let bucket = &target.bucket.bucket;
    // Under an older layout, the coordinator may take this node for a replica.
    let read = |key: &Bytes, epoch| {
        if epoch < target.place.since { Err(Refusal::Stale) } else { Ok(StandInStore::cell(bucket, key)?) }
    };
    match request {
        CopyRequest::Fetch(fetch) => Ok(Some(Reply::Cell(read(&fetch.key, fetch.epoch)?))),
        CopyRequest::Digest(digest) => {
            let cell = read(&digest.key, digest.epoch)?;
            Ok(Some(Reply::Digest(cell.as_deref().map(digest_of).transpose().map_err(damaged)?)))
        }
        CopyRequest::Store(store) | CopyRequest::Overwrite(store) => {
            let mut held = admit(local, target, store.epoch)?;
            let cell =
                Cell::decode(&store.cell).ok().filter(|_| store.key.len() <= limits::RECORD_NAME_BYTES_MAX);
            let invalid =
                || Error::new(ErrorKind::Invalid, "a peer sent an invalid key or cell; nothing was stored");
            held.hold(&store.key, cell.ok_or_else(invalid)?).inspect_err(|_| local.stores.note_refusal())?;
            local.stores.syncer.mark_dirty();
            Ok((!local.stores.must_wait(bucket, || waiter)).then_some(Reply::Stored))
        }
    }
}

/// The target of a key for which this node can only stand in.
pub(crate) fn target_of(view: &View, bucket: BucketId, position: Position) -> Option<Target<'_>> {
    Target::of(view, bucket, position)
        .ok()
        .filter(|target| target.place.is_sloppy && target.place.mine.is_none())
}

/// The number of keys that this node holds as a stand-in.
///
/// # Errors
/// This node serves no copy, lacks the layout, or cannot read its disk.
pub fn count_held(
    local: &LocalNode,
    CountHeld { bucket, epoch }: CountHeld,
) -> Boxed<'_, Result<u64, Error>> {
    Boxed::new(async move {
        local.peering.check_may_serve()?;
        if !local.routing.at_least(epoch, local.timeouts.request).await {
            return Err(Error::unavailable("this node works with an older layout"));
        }
        local.view().bucket(bucket).map_or(Ok(0), |known| local.stores.stand_in.count(&known.bucket))
    })
}

/// The number of keys that a member holds as a stand-in, if it answers.
pub fn held_by(local: &LocalNode, node: NodeId, question: CountHeld) -> Boxed<'_, Option<u64>> {
    Boxed::new(async move {
        if node == local.me {
            return count_held(local, question).await.ok();
        }
        local.peering.ask(node, question, local.timeouts.request).await.ok()
    })
}

/// The members that may hold writes of a bucket, because they do not answer.
///
/// # Errors
/// `Unavailable`: a member that answers holds some.
pub fn silent_stand_ins<'a>(
    local: &'a LocalNode,
    view: &'a View,
    bucket: BucketId,
) -> Boxed<'a, Result<Vec<NodeId>, Error>> {
    Boxed::new(async move {
        let mut silent = Vec::new();
        let Some(known) = view.bucket(bucket).filter(|known| known.bucket.policy.is_sloppy()) else {
            return Ok(silent);
        };
        let question = CountHeld { bucket, epoch: view.epoch() };
        let members = view.layout.nodes().keys();
        let asking: Vec<_> = members.clone().map(|node| held_by(local, *node, question)).collect();
        for (node, count) in members.zip(join_all(asking).await) {
            match count {
                None => silent.push(*node),
                Some(0) => {}
                Some(count) => {
                    return Err(Error::unavailable(format!(
                        "node {} holds {count} keys of the bucket {} as a stand-in; try again after their replicas have returned",
                        node.short(),
                        known.bucket.name
                    )));
                }
            }
        }
        Ok(silent)
    })
}

/// Checks that the replicas have every write of a bucket that stand-ins have acknowledged so far.
///
/// # Errors
/// `Unavailable`: a member holds a write, or does not answer.
pub fn check_handed_off<'a>(
    local: &'a LocalNode,
    view: &'a View,
    bucket: BucketId,
) -> Boxed<'a, Result<(), Error>> {
    Boxed::new(async move {
        let Some(node) = silent_stand_ins(local, view, bucket).await?.pop() else { return Ok(()) };
        Err(Error::unavailable(format!(
            "node {} does not answer, and may hold writes of this sloppy bucket as a stand-in; start or replace it, and try again",
            node.short()
        )))
    })
}
