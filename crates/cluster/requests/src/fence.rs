//! Requests at a fence: new ones wait, and then use the bucket that has taken the place of theirs.
//!
//! The owner of a turn waits before it adds requests, because it orders them by the kind of the bucket.

use std::time::Duration;

use slipring_model::{BucketId, Error};
use slipring_replica::{View, switching};

use crate::call::CallOptions;
use crate::in_flight::Entry;
use crate::requests::Requests;

impl Requests {
    /// The current id of a bucket, unless its requests must wait.
    #[must_use]
    #[inline]
    pub fn unfenced(&self, bucket: BucketId) -> Option<BucketId> {
        self.local.routing.load().unfenced(bucket)
    }

    /// Waits until requests may use a bucket, and returns its current id. The wait counts against the timeout in `options`.
    ///
    /// # Errors
    /// `Unavailable`: the fence has outlasted that timeout, or the bucket has another name now.
    pub async fn pass_fence(&self, bucket: BucketId, options: &mut CallOptions) -> Result<BucketId, Error> {
        let local = &self.local;
        let timeout = options.deadline.unwrap_or(Duration::MAX).min(local.timeouts.request);
        let deadline = local.now().after(timeout);
        let name_in = |view: &View| {
            let entry = view.layout.buckets().get(&view.layout.conversions().current_id(bucket));
            entry.map(|entry| entry.name.clone())
        };
        let name = name_in(&local.view());
        loop {
            let view = local.view();
            if let Some(current) = view.unfenced(bucket) {
                // The client may have found the bucket by its former name.
                let is_renamed = name_in(&view).is_some_and(|present| Some(present) != name);
                return if is_renamed { Err(switching()) } else { Ok(current) };
            }
            local.routing.at_least(view.epoch() + 1, deadline.since(local.now())).await;
            let now = local.now();
            if now >= deadline {
                return Err(switching());
            }
            options.deadline = Some(deadline.since(now));
        }
    }

    /// Whether a request on a quorum bucket waits for its answer.
    #[must_use]
    pub fn has_in_flight(&self, bucket: BucketId) -> bool {
        let is_of_bucket = |entry: &mut Entry| {
            let batch = match entry {
                Entry::Read(read) => Some(&read.batch),
                Entry::Write(write) => write.batch.as_ref(),
                Entry::Forward(forward) => Some(&forward.batch),
                Entry::Parked(batch) => Some(&**batch),
            };
            (batch.is_some_and(|batch| batch.params.bucket == bucket), false)
        };
        self.in_flight
            .ids()
            .into_iter()
            .any(|id| matches!(self.in_flight.with(id, is_of_bucket), Some((true, _))))
    }
}
