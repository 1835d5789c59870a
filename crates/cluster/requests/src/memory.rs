//! The buckets in the memory budget of the node.

use slipring_model::{Error, ErrorKind};
use slipring_replica::{Bucket, QuorumReplica, View};

use crate::requests::Requests;

impl Requests {
    /// Brings the buckets of a view into the budget, and updates their size there.
    pub(crate) fn count_buckets(&self, view: &View) {
        let budget = &self.clients.budget;
        let mut bytes = 0;
        for known in view.buckets() {
            known.bucket.count_requests_in(budget.execution());
            bytes += known.bucket.fixed_bytes();
        }
        // A larger node may have created the buckets. Requests still need some room, not least to delete a bucket.
        self.buckets_memory.lock().set(bytes.min(budget.buckets().bytes_max()));
    }

    /// Checks that the budget of this node has room for one more bucket.
    ///
    /// # Errors
    /// `Overloaded`: it has none.
    pub fn check_room_for_bucket(&self) -> Result<(), Error> {
        let pool = self.clients.budget.buckets();
        if pool.bytes() + Bucket::empty_bytes(self.local.view().bits) <= pool.bytes_max() {
            return Ok(());
        }
        let message = "the memory budget of this node has no room for another bucket; nothing was done: delete a bucket, or \
                       give the node more memory";
        Err(Error::new(ErrorKind::Overloaded, message))
    }
}

/// Keeps the summaries of all buckets within their common limit. Those of the bucket `in_use` go last.
///
/// Returns whether they were over the limit.
pub(crate) fn limit_summaries(view: &View, in_use: Option<&QuorumReplica>) -> bool {
    let all = view.buckets().map(|known| known.bucket.quorum());
    let others = all.filter(|bucket| in_use.is_none_or(|in_use| in_use.id != bucket.id));
    QuorumReplica::share_room_for_summaries(others.chain(in_use))
}
