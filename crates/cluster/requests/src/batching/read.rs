//! Reads of a batch: one other replica sends the digests of all keys, and this node compares them with its own cells.
//!
//! If a digest is equal, two replicas held the cell during the request, and the service runs on it without a copy. Changes that
//! read first then go on as a batch of writes. Every other request starts again as a single one, which fetches, merges and
//! repairs.

use std::sync::Arc;

use slipring_model::{Error, Mutant, NodeId};
use slipring_replica::transaction;
use slipring_service::{Access, Context, Scope, digest_of, with_cell};
use slipring_wire::{DigestMany, Message, Packer, Request};

use super::write;
use crate::batching::batch::{Batch, Digest, Reads};
use crate::batching::members::Members;
use crate::batching::read_set::ReadSet;
use crate::failure::too_few;
use crate::in_flight::Nodes;
use crate::operation::Operation;
use crate::requests::Requests;
use crate::target::Target;
use slipring_clients::counted;

/// The largest quorum of the reads that can form a batch.
pub(super) const QUORUM_MAX: u8 = 2;

/// Starts requests that begin with a read, with the replicas of `target`.
pub(super) fn start(requests: &Arc<Requests>, target: Target<'_>, mut members: Members) {
    let local = &requests.local;
    let epoch = target.view.epoch();
    if target.place.quorum.r < QUORUM_MAX {
        if members.params.access == Access::Read {
            return answer(requests, members, epoch, None);
        }
        if members.params.is_transaction && target.place.alone().is_none() {
            widen(requests, target, &mut members);
        }
        return write::start(requests, target, members);
    }
    let mut others = target.place.others(local.me).filter(|node| local.peering.is_reachable(*node));
    let Some(to) = others.next() else { return requests.submit_each(members) };
    let mut rows = Packer::with_room_for(members.len());
    let own = if members.params.is_transaction {
        pack_read_sets(requests, target, &mut members, &mut rows)
    } else {
        pack_keys(target, &members, &mut rows)
    };
    let message = DigestMany { bucket: members.params.bucket, epoch, keys: rows.finish() };
    let count = members.len();
    let deadline = members.params.deadline;
    let reads = Reads { members, own, message, asked: Nodes::from_slice(&[to]), spare: others.next() };
    let request = request_of(&reads);
    let id = requests.batches.insert_for(count, Batch::Reads(reads), deadline);
    requests.batches.arm_hedge(id, local.now().after(local.timeouts.hedge));
    ask(requests, id, to, request);
}

/// Lets transactions use all members of the keys that they may delete, so that they remove only what they have seen.
fn widen(requests: &Requests, target: Target<'_>, members: &mut Members) {
    let bucket = &target.bucket.bucket;
    let now_ms = requests.local.peering.time.agreed_ms();
    for index in 0..members.len() {
        let transaction = members.operations.get(index).and_then(|operation| operation.as_transaction());
        if let Some(on_demand) = transaction.and_then(|transaction| transaction.on_demand.as_mut()) {
            on_demand.uses.widen(bucket, now_ms);
        }
    }
}

/// Adds a row for each key. For changes, returns this node's digests. Later ones would differ for a key that many clients change.
fn pack_keys(target: Target<'_>, members: &Members, rows: &mut Packer<1>) -> Vec<Option<Digest>> {
    let bucket = &target.bucket.bucket;
    let mut own = Vec::new();
    if !members.params.is_read {
        bucket.prefetch(&members.positions);
        own.reserve(members.len());
    }
    for (index, position) in members.positions.iter().enumerate() {
        let key = members.operations.key(index).expect("no request leaves a batch before its start");
        rows.push(key);
        if !members.params.is_read {
            own.push(transaction::digest(bucket, *position, key, &Scope::default()).ok());
        }
    }
    own
}

/// As [`pack_keys`], for transactions.
fn pack_read_sets(
    requests: &Requests,
    target: Target<'_>,
    members: &mut Members,
    rows: &mut Packer<1>,
) -> Vec<Option<Digest>> {
    let bucket = &target.bucket.bucket;
    let now_ms = requests.local.peering.time.agreed_ms();
    let mut own = Vec::with_capacity(members.len());
    bucket.prefetch(&members.positions);
    for (index, position) in members.positions.iter().enumerate() {
        let transaction = members.operations.get(index).and_then(|operation| operation.as_transaction());
        let set = transaction.and_then(|transaction| ReadSet::of(transaction, bucket, now_ms));
        rows.push_with(|row| {
            if let Some(set) = &set {
                postcard::to_io(set, row).expect("a read set is plain data");
            }
        });
        own.push(set.and_then(|set| set.digest(bucket, *position)).map(Some));
    }
    own
}

fn request_of(reads: &Reads) -> Request {
    let message = reads.message.clone();
    if reads.members.params.is_transaction {
        Request::DigestScopes(message)
    } else {
        Request::DigestMany(message)
    }
}

fn ask(requests: &Arc<Requests>, id: u64, to: NodeId, request: Request) {
    if !requests.local.peering.send(to, Message::request(id, request)) {
        split(requests, id);
    }
}

/// Asks one more replica, because the first one is late.
pub(crate) fn hedge(requests: &Arc<Requests>, id: u64) {
    let spare = requests.batches.with(id, |batch| {
        let Batch::Reads(reads) = batch else { return (None, false) };
        reads.asked.extend(reads.spare);
        (reads.spare.take().map(|to| (to, request_of(reads))), false)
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
        let error = match view.place(work.params.bucket, work.position) {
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
    if members.params.access == Access::Read {
        return answer(requests, members, message.epoch, Some(digests));
    }
    let view = requests.local.view();
    let first = members.positions.first().filter(|_| view.epoch() == message.epoch);
    let Some(target) = first.and_then(|at| Target::of(&view, message.bucket, *at).ok()) else {
        return requests.submit_each(members);
    };
    for (index, (own, theirs)) in own.into_iter().zip(digests).enumerate() {
        if own != Some(*theirs) && !Mutant::ChangeWithoutQuorum.is_planted() {
            requests.submit_member(&mut members, index);
        }
    }
    write::start(requests, target, members);
}

/// Runs reads that began under the layout `epoch`. Without `digests`, this node's copy is enough.
fn answer(requests: &Arc<Requests>, mut members: Members, epoch: u64, digests: Option<&[Digest]>) {
    let (view, bucket) = (requests.local.view(), members.params.bucket);
    let Some(known) = view.bucket(bucket) else { return requests.submit_each(members) };
    known.bucket.prefetch(&members.positions);
    let context = requests.local.context(&known.bucket.spec);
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
