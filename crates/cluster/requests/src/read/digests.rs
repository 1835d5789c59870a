//! The digests of a shared batch: one other replica sends those of all keys, and this node compares them with its own cells.
//!
//! If a digest is equal, two replicas held the cell during the request, and the service runs on it without a copy. Any other
//! request starts again in a batch of its own, which fetches, merges and repairs.

use std::sync::Arc;

use slipring_model::{Error, Position, planted};
use slipring_replica::{Class, transaction};
use slipring_service::{Access, Context, Scope, digest_of, with_cell};
use slipring_wire::{DigestMany, Packer, Request};

use crate::batch::Batch;
use crate::batching::read_set::ReadSet;
use crate::in_flight::CellDigest;
use crate::operation::{Operation, hold};
use crate::requests::Requests;
use crate::target::Target;
use crate::time_slice::TimeSlice;

/// Lets transactions use all members of the keys that they may delete, so that they remove only what they have seen.
pub(super) fn widen(requests: &Requests, target: Target<'_>, batch: &mut Batch) {
    let bucket = &target.bucket.bucket;
    let now_ms = requests.local.peering.time.agreed_ms();
    for index in 0..batch.len() {
        let transaction = batch.operations.get(index).and_then(|operation| operation.as_transaction());
        if let Some(on_demand) = transaction.and_then(|transaction| transaction.on_demand.as_mut()) {
            on_demand.uses.widen(bucket.quorum(), now_ms);
        }
    }
}

/// The question for the other replica. For changes, `own` gets this node's digests now: later ones would differ for a key that
/// many clients change.
pub(super) fn question(
    requests: &Requests,
    target: Target<'_>,
    batch: &mut Batch,
    own: &mut Vec<Option<CellDigest>>,
) -> Request {
    let bucket = &target.bucket.bucket;
    let mut rows = Packer::with_room_for(batch.len());
    let needs_own = batch.params.access != Access::Read;
    if needs_own {
        bucket.prefetch(&batch.positions);
        own.reserve(batch.len());
    }
    let mut now_ms = None;
    for (index, position) in batch.positions.iter().enumerate() {
        if batch.params.is_transaction {
            let now_ms = *now_ms.get_or_insert_with(|| requests.local.peering.time.agreed_ms());
            let transaction = batch.operations.get(index).and_then(|operation| operation.as_transaction());
            let set = transaction.and_then(|transaction| ReadSet::of(transaction, bucket.quorum(), now_ms));
            rows.push_with(|row| {
                if let Some(set) = &set {
                    postcard::to_extend(set, row).expect("a read set is plain data");
                }
            });
            own.push(set.and_then(|set| set.digest(bucket.quorum(), *position)).map(Some));
        } else {
            let key = batch.operations.key(index).expect("no request leaves a batch before its start");
            rows.push(key);
            if needs_own {
                own.push(transaction::digest(bucket.quorum(), *position, key, &Scope::default()).ok());
            }
        }
    }
    let message = DigestMany { bucket: bucket.id, epoch: target.view.epoch(), keys: rows.finish() };
    if batch.params.is_transaction { Request::DigestScopes(message) } else { Request::DigestMany(message) }
}

/// Starts the changes again whose digests differ.
pub(super) fn keep_equal(
    requests: &Arc<Requests>,
    batch: &mut Batch,
    own: &[Option<CellDigest>],
    theirs: &[CellDigest],
) {
    for (index, (own, theirs)) in own.iter().zip(theirs).enumerate() {
        // Planted bug: a group of changes that read first runs on this node's copies although the digests of the other replica differ.
        if *own != Some(*theirs)
            && !planted("ChangeWithoutQuorum")
            && let Some(differing) = batch.take(index)
        {
            requests.submit(differing, &[], None);
        }
    }
}

/// Runs reads that began under the layout `epoch`. Without `digests`, this node's copy is enough.
pub(super) fn answer(
    requests: &Arc<Requests>,
    target: Target<'_>,
    mut batch: Batch,
    epoch: u64,
    digests: Option<&[CellDigest]>,
) {
    let bucket = &target.bucket.bucket;
    bucket.prefetch_reads(&batch.positions);
    let mut view = requests.local.routing.cached();
    let context = requests.local.context(&bucket.policy);
    let mut slice = TimeSlice::default();
    for index in 0..batch.len() {
        let Some((&position, operation)) = batch.positions.get(index).zip(batch.operations.get(index)) else {
            continue;
        };
        if let Some(digests) = digests
            && slice.is_over()
        {
            return answer_later(requests, batch, position, epoch, digests.to_vec());
        }
        let digest = digests.and_then(|all| all.get(index));
        // The layout is checked after the read, because the node may remove a copy as soon as it has a newer layout.
        if let Some(result) = run_if_equal(requests, target.at(position), &context, operation, digest)
            && view.load().place(bucket.id, position).is_some_and(|(_, place)| place.still_counts(epoch))
        {
            requests.answer_member(&mut batch, index, result);
        } else if let Some(differing) = batch.take(index) {
            requests.submit(differing, &[], None);
        }
    }
}

/// Continues with the reads that are still in the batch, as if their digests had come late.
fn answer_later(
    requests: &Arc<Requests>,
    batch: Batch,
    position: Position,
    epoch: u64,
    digests: Vec<CellDigest>,
) {
    let tasks = &requests.local.peering.tasks;
    let requests = Arc::clone(requests);
    tasks.spawn("reads of large values", async move {
        let resume = || match Target::of(&requests.local.view(), batch.params.bucket, position) {
            Ok(target) => answer(&requests, target, batch, epoch, Some(&digests)),
            Err(error) => requests.answer(batch, Err(error)),
        };
        requests.local.stores.budget.run(Class::Asked, resume).await;
    });
}

/// Runs a read on this node's cell, unless the cell has another digest.
fn run_if_equal(
    requests: &Requests,
    target: Target<'_>,
    context: &Context,
    operation: &mut dyn Operation,
    digest: Option<&CellDigest>,
) -> Option<Result<(), Error>> {
    let (key, mut result) = (operation.key().clone(), None);
    let read = target.bucket.bucket.read(target.position, &key, &mut |record| {
        let differs = |digest: &CellDigest| record.map(digest_of).transpose() != Ok(*digest);
        // Planted bug: a group of reads answers from this node's copies although the digests of the other replica differ.
        if digest.is_some_and(differs) && !planted("IgnoreDigests") {
            return;
        }
        // The service copies a large value only if clients have the memory for it.
        let _held = match hold(record.map_or(0, <[u8]>::len), &requests.clients.memory) {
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
