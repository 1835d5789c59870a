//! Puts requests into batches, by their access, their coordinator and their replicas, and starts the batches.

use std::sync::Arc;

use crate::batching::forming::{Formed, Forming};
use crate::batching::list::{Kind, List};
use crate::batching::shared::SharedBatch;
use crate::params::RequestParams;
use crate::read::SHARED_QUORUM_MAX;
use crate::requests::Requests;
use crate::target::Target;

/// Whether requests with these parameters can share a batch.
#[inline]
pub(crate) fn can_share(Target { place, .. }: Target<'_>, params: &RequestParams) -> bool {
    place.next.is_none()
        && params.read_acks.or(params.write_acks).is_none()
        && (place.quorum.r <= SHARED_QUORUM_MAX || params.is_blind())
}

/// Makes a request a member of a batch. The caller must add its operation to the list. Returns `None` if no replica can
/// coordinate the request.
#[inline(always)]
pub(crate) fn join<'g>(
    requests: &Requests,
    batches: &'g mut Forming,
    target: Target<'_>,
    params: RequestParams,
    kind: Kind,
) -> Option<&'g mut dyn List> {
    let place = target.place;
    let me = &requests.local.me;
    let first_choice = if params.is_free && place.mine.is_some() { me } else { place.replicas.first()? };
    batches.join(target, params, kind, first_choice, || requests.coordinator(target, &params, &[]))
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
    let view = requests.local.routing.load();
    let me = requests.local.me;
    requests.local.stores.budget.serves();
    // Only writes on this node can wait for the disk, so they start last.
    let is_own_write = |formed: &Formed| !formed.batch.params.is_read && formed.coordinator == me;
    for Formed { batch, coordinator, epoch, .. } in batches.drain(is_own_write) {
        let is_valid = epoch == view.epoch() && !requests.is_full();
        match Target::of(&view, batch.params.bucket, batch.position()) {
            Ok(target) if is_valid && coordinator == me => requests.coordinate(target, batch),
            Ok(_) if is_valid => requests.forward(batch, coordinator, &[], epoch),
            _ => requests.submit(batch, &[], None),
        }
    }
}
