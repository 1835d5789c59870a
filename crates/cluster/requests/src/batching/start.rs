//! Puts requests into batches, by their access, their coordinator and their replicas, and starts the batches.

use std::sync::Arc;

use slipring_model::bucket::Durability;
use slipring_service::Access;

use super::{forward, read, write};
use crate::batching::forming::{Candidate, Formed, Forming};
use crate::batching::list::{Kind, List};
use crate::batching::shared::SharedBatch;
use crate::in_flight::RequestParams;
use crate::requests::Requests;
use crate::target::Target;

/// The protocol level from which the messages of a batch can carry transactions.
const TRANSACTIONS_LEVEL: u8 = 13;

/// Whether requests with these parameters can form a batch.
#[inline]
pub(crate) fn can_share(Target { view, bucket, place, .. }: Target<'_>, params: &RequestParams) -> bool {
    let access = params.access;
    // The only copy has no message that could bring the cell to the next replicas while the write waits for its sync.
    let waits_alone = || bucket.bucket.spec.durability() == Durability::Fsync && place.alone().is_some();
    place.next.is_none()
        && (!params.is_transaction || view.level >= TRANSACTIONS_LEVEL)
        && (access == Access::BlindWrite || place.quorum.r <= read::QUORUM_MAX)
        && (access == Access::Read || !waits_alone())
}

/// Makes a request a member of a batch. The caller must add its operation to the list. Returns `None` if no replica can
/// coordinate the request.
pub(crate) fn join<'g>(
    requests: &Requests,
    batches: &'g mut Forming,
    Target { view, bucket, place, position }: Target<'_>,
    params: RequestParams,
    kind: Kind,
) -> Option<&'g mut dyn List> {
    let candidate = Candidate { params, kind, position, replica_set: place.replica_set, epoch: view.epoch() };
    let me = &requests.local.me;
    let first_choice = if params.is_free && place.mine.is_some() { me } else { place.replicas.first()? };
    // If that node coordinates a batch already, its health was checked a moment ago.
    let number = batches.find(&candidate, first_choice).or_else(|| {
        let coordinator = requests.coordinator(place, &params, (bucket, &[]))?;
        Some(batches.find(&candidate, &coordinator).unwrap_or_else(|| batches.open(&candidate, coordinator)))
    })?;
    Some(batches.join(number, &candidate))
}

/// Ends a shared batch in place of its first connection. A new task starts the batches, because writes can wait for the disk.
pub(crate) fn start_abandoned(requests: &Arc<Requests>, shared: &SharedBatch) {
    let mut batches = Forming::default();
    shared.end(&mut batches);
    if batches.len() > 0 {
        let own = Arc::clone(requests);
        requests.local.peering.tasks.spawn("shared batch", async move { start(&own, &mut batches) });
    }
}

/// Starts all batches. Writes to one key with the same access keep their order.
pub(crate) fn start(requests: &Arc<Requests>, batches: &mut Forming) {
    let (view, me) = (requests.local.view(), requests.local.me);
    requests.local.stores.budget.serves();
    // Only writes on this node can wait for the disk, so they start last.
    for batch in batches.drain(|batch| !batch.members.params.is_read && batch.coordinator == me) {
        let Formed { mut members, coordinator, epoch, .. } = batch;
        let first = members.positions.first().filter(|_| epoch == view.epoch() && !requests.is_full());
        let Some(target) = first.and_then(|at| Target::of(&view, members.params.bucket, *at).ok()) else {
            requests.submit_each(members);
            continue;
        };
        if coordinator != me {
            forward::start(requests, target, members, coordinator);
            continue;
        }
        if members.params.needs_tenure() && !requests.tenures.is_uncontested(target.place) {
            let Some(tenures) = requests.tenures.held(members.params.bucket, &members.positions) else {
                // Only single writes can wait for a claim.
                requests.submit_each(members);
                continue;
            };
            members.tenures = tenures;
        }
        requests.metrics.count_batch(members.len());
        match members.params.access {
            Access::Read | Access::ReadModifyWrite => read::start(requests, target, members),
            Access::BlindWrite => write::start(requests, target, members),
        }
    }
}
