//! Finds the keys with writes of this cluster that the others may lack, so that an operator can save them after a removal.
//!
//! The queues end with the process, so the search reads the cells. Only a round of the purge proves that a write has arrived.
//!
//! Invariant: the result may contain keys whose writes have arrived, but omits no key with an unsent write.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, Timestamp, record_name};
use slipring_replica::View;
use slipring_service::Cell;
use slipring_tasks::Boxed;
use slipring_wire::Digests;

use super::Global;
use crate::anti_entropy::{Received, rest, unknown_bucket};

/// An actor's assignment is the tag of its cluster plus an index of the layout group's log, which stays below this number.
const ASSIGNMENTS_MAX: u64 = 1 << 32;

/// One page of the keys with writes that other clusters may lack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnsentKeys {
    /// The keys, including deleted ones. A page may be empty although more follow.
    pub keys: BTreeSet<Bytes>,
    /// The start of the next page. `None` after the last page.
    pub next: Option<Position>,
}

impl Global {
    /// Lists the keys of a global bucket with writes that other clusters may lack, from a position on.
    ///
    /// # Errors
    /// `Invalid`: the bucket is not global. `Unavailable`: too few replicas answer.
    pub fn unsent_keys(&self, bucket: BucketId, from: Position) -> Boxed<'_, Result<UnsentKeys, Error>> {
        Boxed::new(async move {
            self.local.peering.check_may_serve()?;
            let view = self.local.view();
            let (_, place) = view.place(bucket, from).ok_or_else(unknown_bucket)?;
            if !place.is_global {
                return Err(Error::new(ErrorKind::Invalid, "only a global bucket has unsent writes"));
            }
            let mut replicas = place.replicas.clone();
            replicas.retain(|node| *node == self.local.me || self.local.peering.is_up(*node));
            // Otherwise an acknowledged write could be only on the absent replicas.
            if place.replicas.len() - replicas.len() >= usize::from(place.quorum.w) {
                return Err(Error::unavailable(
                    "too few replicas are up to find all unsent writes: start more nodes",
                ));
            }
            let mut found = UnsentKeys::default();
            for node in replicas {
                let page = self.unsent_on(node, &view, bucket, from).await?;
                found.keys.extend(page.keys);
                found.next = found.next.into_iter().chain(page.next).min();
            }
            // The pages of the replicas differ in length, and the next page repeats the rest of the longer ones.
            if let Some(next) = found.next {
                found.keys.retain(|key| Position::of(&record_name::of_key(key)) < next);
            }
            Ok(found)
        })
    }

    /// Reads one replica until it has finished at least one key. The next page begins with the first cell of a key.
    async fn unsent_on(
        &self,
        node: NodeId,
        view: &View,
        bucket: BucketId,
        from: Position,
    ) -> Result<UnsentKeys, Error> {
        let (_, place) = view.place(bucket, from).ok_or_else(unknown_bucket)?;
        let tag = view.layout.tag(bucket);
        let to = from.partition(view.bits).end(view.bits);
        let mut keys = BTreeSet::new();
        let mut received = Received::default();
        let mut cursor = from;
        loop {
            let entries = received.beside(Vec::new());
            let page = self.page_on(node, Digests { bucket, from: cursor, to, entries }).await?;
            for (name, cell) in &page.cells {
                if may_be_unsent(cell, tag, place.floors.seen.stamp) {
                    keys.insert(Bytes::copy_from_slice(&record_name::key_of(name)));
                }
            }
            let Some(unread) = rest((cursor, to), page.next) else {
                return Ok(UnsentKeys { keys, next: to.0.checked_add(1).map(Position) });
            };
            let next_key = *unread.of_cells().start();
            if next_key > from {
                return Ok(UnsentKeys { keys, next: Some(next_key) });
            }
            if !received.note(cursor, page.next, &page.cells) {
                return Err(Error::unavailable("a replica cannot send some of its records"));
            }
            cursor = unread;
        }
    }
}

/// Whether a cell keeps a write of the cluster with this tag, and has changed since all clusters had it.
fn may_be_unsent(cell: &[u8], tag: u64, delivered: Timestamp) -> bool {
    let Ok(cell) = Cell::decode(cell) else { return true };
    let is_own = |assignment: u64| assignment.wrapping_sub(tag) < ASSIGNMENTS_MAX;
    cell.last_stamp() > delivered && cell.siblings.iter().any(|write| is_own(write.dot.actor.assignment))
}
