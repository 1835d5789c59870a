//! Divides the requests of a turn into groups, by their access, their coordinator and their replicas.

use std::sync::Arc;

use slipring_model::NodeId;
use slipring_model::bucket::Durability;
use slipring_service::Access;
use smallvec::SmallVec;

use crate::execution::Target;
use crate::in_flight::{Nodes, Work};
use crate::requests::Requests;
use crate::{group_forward, group_read, group_write};

/// A group begins with memory for at most so many requests.
const USUAL_WORKS: usize = 64;

/// A group before its start. `target` is that of its first request.
struct Forming<'v> {
    target: Target<'v>,
    access: Access,
    coordinator: NodeId,
    works: Vec<Work>,
}

/// Starts requests of one bucket. Writes to one key keep their order.
pub(crate) fn start(requests: &Arc<Requests>, works: impl ExactSizeIterator<Item = Work>) {
    let (view, has_room, count) = (requests.site.view(), !requests.is_full(), works.len());
    requests.site.stores.budget.serves();
    let mut groups: SmallVec<[Forming<'_>; 3]> = SmallVec::new();
    for work in works {
        let target = Target::of(&view, work.bucket, work.position).ok();
        let target = target.filter(|target| has_room && can_share(*target, work.access));
        let coordinator = target.and_then(|at| requests.coordinator(at.place, &work, (at.bucket, &[])));
        let Some((target, coordinator)) = target.zip(coordinator) else {
            requests.submit(work, Nodes::new(), None);
            continue;
        };
        let access = work.access;
        let fits = |group: &&mut Forming<'_>| {
            (group.access, group.coordinator) == (access, coordinator)
                && group.target.place.has_replicas_of(target.place)
        };
        match groups.iter_mut().find(fits) {
            Some(group) => group.works.push(work),
            None => {
                let mut works = Vec::with_capacity(count.min(USUAL_WORKS) / (1 + groups.len()));
                works.push(work);
                groups.push(Forming { target, access, coordinator, works });
            }
        }
    }
    // Only writes on this node can wait for the disk, so they start last.
    groups.sort_by_key(|group| group.access != Access::Read && group.coordinator == requests.site.me);
    groups.into_iter().for_each(|group| group.start(requests));
}

impl Forming<'_> {
    fn start(self, requests: &Arc<Requests>) {
        let Self { target, access, coordinator, works } = self;
        if coordinator != requests.site.me {
            // The responses of reads can be large, so each has a message of its own.
            let forward = |work| requests.forward(work, coordinator, Nodes::new(), target.view.epoch());
            return match access {
                Access::Read => works.into_iter().for_each(forward),
                _ => group_forward::start(requests, target, works, coordinator),
            };
        }
        let deadline = works.iter().map(|work| work.deadline).min().unwrap_or_default();
        requests.metrics.count_group(works.len());
        match access {
            Access::Read => group_read::start(requests, target, works, deadline),
            _ => group_write::start(requests, target, works, deadline),
        }
    }
}

/// Whether requests with this access to a key can form a group.
#[inline]
pub(crate) fn can_share(Target { bucket, place, .. }: Target<'_>, access: Access) -> bool {
    place.next.is_none()
        && match access {
            Access::Read => place.quorum.r == group_read::QUORUM,
            Access::BlindWrite => bucket.bucket.policy.durability != Durability::Fsync,
            Access::ReadModifyWrite => false,
        }
}
