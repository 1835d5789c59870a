//! Reads of a batch: one other replica sends the digests of all keys, and this node compares them with its own cells.
//!
//! If a digest is equal, two replicas held the cell during the request, and the service runs on it without a copy. Changes that
//! read first then go on as a batch of writes. Every other request starts again as a single one, which fetches, merges and
//! repairs.

use std::sync::Arc;

use slipring_model::{Error, Mutant, NodeId, Position};
use slipring_replica::transaction;
use slipring_service::{Access, Context, Scope, digest_of, with_cell};
use slipring_wire::{DigestMany, Message, Packer, Request};

use super::write;
use crate::batching::batch::{Batch, Reads};
use crate::batching::members::Members;
use crate::failure::too_few;
use crate::in_flight::Nodes;
use crate::operation::Operation;
use crate::requests::Requests;
use crate::target::Target;
use slipring_clients::counted;

/// The largest quorum of the reads that can form a batch.
pub(super) const QUORUM_MAX: u8 = 2;

/// The digest of a cell. `None` if the replica has never seen the key.
type Digest = Option<u64>;

/// Starts requests that begin with a read, with the replicas of `target`.
pub(super) fn start(requests: &Arc<Requests>, target: Target<'_>, members: Members) {
    let (local, epoch) = (&requests.local, target.view.epoch());
    match (target.place.quorum.r, members.terms.access) {
        (QUORUM_MAX, _) => {}
        (_, Access::Read) => return answer(requests, members, epoch, None),
        _ => return write::start(requests, target, members),
    }
    let mut others = target.place.others(local.me).filter(|node| local.peering.is_reachable(*node));
    let Some(to) = others.next() else { return requests.submit_each(members) };
    let mut keys = Packer::with_room_for(members.len());
    (0..members.len()).filter_map(|index| members.operations.key(index)).for_each(|key| keys.push(key));
    let message = DigestMany { bucket: members.terms.bucket, epoch, keys: keys.finish() };
    let (count, deadline, own) = (members.len(), members.terms.deadline, own_digests(target, &members));
    let (asked, spare) = (Nodes::from_slice(&[to]), others.next());
    let reads = Reads { members, own, message: message.clone(), asked, spare };
    let id = requests.batches.insert_for(count, Batch::Reads(reads), deadline);

    requests.batches.arm_hedge(id, local.now().after(local.timeouts.hedge));
    ask(requests, id, to, message);
}

/// The digests of this node before changes that read first. Later ones would differ for a key that many clients change.
fn own_digests(target: Target<'_>, members: &Members) -> Vec<Result<Digest, Error>> {
    if members.terms.access == Access::Read {
        return Vec::new();
    }
    let (bucket, header) = (&target.bucket.bucket, Scope::default());
    bucket.prefetch(&members.positions);
    let digest = |(index, position): (usize, &Position)| {
        let key = members.operations.key(index).expect("no request leaves a batch before its start");
        transaction::digest(bucket, *position, key, &header)
    };
    members.positions.iter().enumerate().map(digest).collect()
}

fn ask(requests: &Arc<Requests>, id: u64, to: NodeId, message: DigestMany) {
    if !requests.local.peering.send(to, Message::request(id, Request::DigestMany(message))) {
        split(requests, id);
    }
}

/// Asks one more replica, because the first one is late.
pub(crate) fn hedge(requests: &Arc<Requests>, id: u64) {
    let spare = requests.batches.with(id, |batch| {
        let Batch::Reads(reads) = batch else { return (None, false) };
        reads.asked.extend(reads.spare);
        (reads.spare.take().map(|to| (to, reads.message.clone())), false)
    });
    if let Some((Some((to, message)), _)) = spare {
        ask(requests, id, to, message);
    }
}

/// Starts each request again as a single one.
pub(crate) fn split(requests: &Arc<Requests>, id: u64) {
    if let Some(reads) = remove(requests, id) {
        requests.submit_each(reads.members);
    }
}

/// Fails all requests, because no replica has answered in time.
pub(crate) fn give_up(requests: &Requests, id: u64) {
    let view = requests.local.view();
    for work in remove(requests, id).into_iter().flat_map(|reads| reads.members.into_works()) {
        let error = match view.place(work.terms.bucket, work.position) {
            Some((_, place)) => too_few(place.read_quorums(None).shortfall(|node| node == requests.local.me)),
            None => Error::unavailable("the bucket was deleted during the request"),
        };
        requests.answer(work.operation, Err(error));
    }
}

/// Completes the reads with the digests of a replica that was asked.
pub(crate) fn digested(requests: &Arc<Requests>, id: u64, digests: &[Digest]) {
    let Some(Reads { mut members, own, message, .. }) = remove(requests, id) else { return };
    if digests.len() != members.len() {
        return requests.submit_each(members);
    }
    if members.terms.access == Access::Read {
        return answer(requests, members, message.epoch, Some(digests));
    }
    let view = requests.local.view();
    let first = members.positions.first().filter(|_| view.epoch() == message.epoch);
    let Some(target) = first.and_then(|at| Target::of(&view, message.bucket, *at).ok()) else {
        return requests.submit_each(members);
    };
    for (index, (own, theirs)) in own.into_iter().zip(digests).enumerate() {
        if own != Ok(*theirs) && !Mutant::ChangeWithoutQuorum.is_planted() {
            requests.submit_member(&mut members, index);
        }
    }
    write::start(requests, target, members);
}

/// Runs reads that began under the layout `epoch`. Without `digests`, this node's copy is enough.
fn answer(requests: &Arc<Requests>, mut members: Members, epoch: u64, digests: Option<&[Digest]>) {
    let (view, bucket) = (requests.local.view(), members.terms.bucket);
    let Some(known) = view.bucket(bucket) else { return requests.submit_each(members) };
    known.bucket.prefetch(&members.positions);
    let context = requests.local.context(&known.bucket.policy);
    for index in 0..members.len() {
        let Some((position, operation)) = members.positions.get(index).zip(members.operations.get(index))
        else {
            continue;
        };
        let (target, digest) =
            (Target::of(&view, bucket, *position).ok(), digests.and_then(|all| all.get(index)));
        let result = target.and_then(|target| run_if_equal(requests, target, &context, operation, digest));
        // The layout is checked after the read, because the node may remove a copy as soon as it has a newer layout.
        match result.filter(|_| requests.still_holds(epoch, (bucket, *position))) {
            Some(result) => requests.answer_member(&mut members, index, result),
            None => requests.submit_member(&mut members, index),
        }
    }
}

/// Runs a read on this node's cell, unless the cell has another digest.
fn run_if_equal(
    requests: &Requests,
    target: Target<'_>,
    context: &Context,
    operation: &mut dyn Operation,
    digest: Option<&Digest>,
) -> Option<Result<(), Error>> {
    let (key, mut result) = (operation.key().clone(), None);
    let read = target.bucket.bucket.read(target.position, &key, &mut |record| {
        let differs = |digest: &Digest| record.map(digest_of).transpose() != Ok(*digest);
        if digest.is_some_and(differs) && !Mutant::IgnoreDigests.is_planted() {
            return;
        }
        // The service copies a large value only if clients have the memory for it.
        let bytes = counted(record.map_or(0, <[u8]>::len));
        let _held = match (bytes > 0).then(|| requests.clients.memory.hold(bytes)).transpose() {
            Ok(held) => held,
            Err(refusal) => return result = Some(Err(refusal)),
        };
        // A single read reports a damaged record.
        let _ = with_cell(record, |cell| {
            result = Some(requests.execute_on_cell(target, context, cell, operation))
        });
    });
    read.ok().and(result)
}

fn remove(requests: &Requests, id: u64) -> Option<Reads> {
    match requests.batches.with(id, |batch| ((), matches!(batch, Batch::Reads(_))))?.1? {
        Batch::Reads(reads) => Some(reads),
        Batch::Writes(_) => None,
    }
}
