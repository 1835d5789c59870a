//! The failed uploads of this node that are still open in their catalog. The cause of a failure often cuts the catalog off too.

use std::collections::VecDeque;

use parking_lot::Mutex;
use slipring_catalog::Id;
use slipring_model::BucketId;

use crate::metrics::Incident;

/// The most failed uploads that wait on one node. The leader of their bucket abandons further ones, once they are idle.
pub(crate) const DROPPED_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct DroppedUploads(Mutex<VecDeque<(BucketId, Id)>>);

impl DroppedUploads {
    pub(crate) fn add(&self, bucket: BucketId, stream: Id) {
        let mut queue = self.0.lock();
        match queue.len() < DROPPED_MAX {
            true => queue.push_back((bucket, stream)),
            false => {
                Incident::Backlog.note(format_args!("{DROPPED_MAX} failed uploads wait for their catalog"))
            }
        }
    }

    pub(crate) fn take(&self) -> Option<(BucketId, Id)> {
        self.0.lock().pop_front()
    }
}
