//! Reads of a group: one other replica sends the digests of all keys, and this node then reads its own cells.
//!
//! If a digest is equal, two replicas held the cell during the request, and the service runs on it without a copy. Every other
//! read starts again as a single one, which fetches, merges and repairs.

use std::sync::Arc;

use slipring_model::{Error, Moment, Mutant, NodeId};
use slipring_service::{Cell, Context};
use slipring_wire::{DigestMany, Message, Packed, Request};

use crate::clients::counted;
use crate::execution::Target;
use crate::failure::too_few;
use crate::group::{Group, Reads};
use crate::in_flight::{Nodes, Work};
use crate::requests::Requests;

/// The quorum of the reads that can form a group.
pub(crate) const QUORUM: u8 = 2;

/// Starts reads with the replicas of `target`.
pub(crate) fn start(requests: &Arc<Requests>, target: Target<'_>, works: Vec<Work>, deadline: Moment) {
    let site = &requests.site;
    let mut others = target.place.others(site.me).filter(|node| site.peering.is_reachable(*node));
    let Some(to) = others.next() else { return requests.submit_each(works) };
    let keys = Packed::of(works.iter().map(|work| [work.operation.key().as_ref()]));
    let message = DigestMany { bucket: target.bucket.bucket.id, epoch: target.view.epoch(), keys };
    let count = works.len();
    let reads =
        Reads { works, message: message.clone(), asked: Nodes::from_slice(&[to]), spare: others.next() };
    let id = requests.groups.insert_for(count, Group::Reads(reads), deadline);
    requests.groups.arm_hedge(id, site.now().after(site.timeouts.hedge));
    ask(requests, id, to, message);
}

fn ask(requests: &Arc<Requests>, id: u64, to: NodeId, message: DigestMany) {
    if !requests.site.peering.send(to, Message::request(id, Request::DigestMany(message))) {
        split(requests, id);
    }
}

/// Asks one more replica, because the first one is late.
pub(crate) fn hedge(requests: &Arc<Requests>, id: u64) {
    let spare = requests.groups.with(id, |group| {
        let Group::Reads(reads) = group else { return (None, false) };
        reads.asked.extend(reads.spare);
        (reads.spare.take().map(|to| (to, reads.message.clone())), false)
    });
    if let Some((Some((to, message)), _)) = spare {
        ask(requests, id, to, message);
    }
}

/// Starts each read again as a single one.
pub(crate) fn split(requests: &Arc<Requests>, id: u64) {
    if let Some(reads) = remove(requests, id) {
        requests.submit_each(reads.works);
    }
}

/// Fails all reads, because no replica has answered in time.
pub(crate) fn give_up(requests: &Requests, id: u64) {
    let view = requests.site.view();
    for work in remove(requests, id).into_iter().flat_map(|reads| reads.works) {
        let error = match view.place(work.bucket, work.position) {
            Some((_, place)) => too_few(place.read_quorums(None).shortfall(|node| node == requests.site.me)),
            None => Error::unavailable("the bucket was deleted during the request"),
        };
        requests.answer(work.operation, Err(error));
    }
}

/// Completes the reads with the digests of a replica that was asked.
pub(crate) fn digested(requests: &Arc<Requests>, id: u64, digests: &[Option<u64>]) {
    let Some(Reads { works, message, .. }) = remove(requests, id) else { return };
    if digests.len() != works.len() {
        return requests.submit_each(works);
    }
    let view = requests.site.view();
    let Some(known) = view.bucket(message.bucket) else { return requests.submit_each(works) };
    known.bucket.prefetch(&works.iter().map(|work| work.position).collect::<Vec<_>>());
    let context = requests.site.context(&known.bucket.policy);
    for (mut work, digest) in works.into_iter().zip(digests) {
        let target = Target::of(&view, work.bucket, work.position).ok();
        let result = target.and_then(|target| run_if_equal(requests, target, &context, &mut work, *digest));
        // The layout is checked after the read, because the node may remove a copy as soon as it has a newer layout.
        match result.filter(|_| requests.still_holds(message.epoch, &work)) {
            Some(result) => requests.answer(work.operation, result),
            None => requests.submit(work, Nodes::new(), None),
        }
    }
}

/// Runs a read on this node's cell, if the cell has this digest.
fn run_if_equal(
    requests: &Requests,
    target: Target<'_>,
    context: &Context,
    work: &mut Work,
    digest: Option<u64>,
) -> Option<Result<(), Error>> {
    let (key, mut result) = (work.operation.key().clone(), None);
    let read = target.bucket.bucket.read(target.position, &key, &mut |record| {
        let decoded = record.map_or_else(|| Ok(Cell::default()), Cell::decode);
        let Ok(cell) = &decoded else { return };
        if record.map(|_| cell.digest()) != digest && !Mutant::IgnoreDigests.is_planted() {
            return;
        }
        // The service copies a large value only if clients have the memory for it.
        let bytes = counted(record.map_or(0, <[u8]>::len));
        let held = (bytes > 0).then(|| requests.clients.memory.hold(bytes)).transpose();
        let run = |_held| requests.execute_on_cell(target, context, cell, work.operation.as_mut());
        result = Some(held.and_then(run));
    });
    read.ok().and(result)
}

fn remove(requests: &Requests, id: u64) -> Option<Reads> {
    match requests.groups.with(id, |group| ((), matches!(group, Group::Reads(_))))?.1? {
        Group::Reads(reads) => Some(reads),
        Group::Writes(_) => None,
    }
}
