//! The buckets of services for clients that name none, such as Redis clients that have selected another bucket.
//!
//! The first request for such a bucket creates it, through any gateway, and also if the client names the bucket.

use std::time::Duration;

use slipring_accounts::{Right, check};
use slipring_layout_group::PROPOSAL_PATIENCE;
use slipring_model::{BucketId, BucketPolicy, Error, ErrorKind};
use slipring_ring::Command;
use slipring_service::Service;
use slipring_tasks::Boxed;

use crate::node::Node;

/// The number of checks whether all members know a new bucket, and the rest before the next one.
const CHECKS_MAX: usize = 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl Node {
    /// The bucket of a service for clients that name none. Creates it if it is missing.
    ///
    /// # Errors
    /// `Invalid` if the service has no such bucket, and those of [`Node::propose`].
    pub async fn own_bucket<S: Service>(&self) -> Result<BucketId, Error> {
        let name = S::BUCKET.ok_or_else(|| {
            Error::new(
                ErrorKind::Invalid,
                format!("the service \"{}\" has no bucket of its own; name one", S::NAME),
            )
        })?;
        self.own_bucket_named(name, S::NAME).await
    }

    pub(crate) async fn own_bucket_named(&self, name: &str, service: &str) -> Result<BucketId, Error> {
        if let Some(bucket) = self.bucket_named(name) {
            return Ok(bucket);
        }
        // No rule for buckets contains one that does not exist yet.
        check(Right::Write, Some(BucketId(u32::MAX)), &[], &[])?;
        self.create_once(name, self.running.services.default_policy(service)).await
    }

    /// Creates a bucket, unless one has its name. Returns when all members know it.
    pub(crate) fn create_once<'a>(
        &'a self,
        name: &'a str,
        policy: BucketPolicy,
    ) -> Boxed<'a, Result<BucketId, Error>> {
        Boxed::new(async move {
            // Workers often start together, and a proposal of each would keep the layout group busy beyond their patience. The wait
            // has a limit, or requests would fail one after the other while the group has no majority.
            let _turn = tokio::time::timeout(PROPOSAL_PATIENCE, self.running.creating.lock()).await;
            if let Some(bucket) = self.bucket_named(name) {
                return Ok(bucket);
            }
            let invalid = |error| Error::new(ErrorKind::Invalid, format!("the bucket \"{name}\": {error}"));
            let created =
                self.commit(Command::CreateBucket { name: name.parse().map_err(invalid)?, policy }).await;
            // A member with other defaults may have been faster.
            if self.bucket_named(name).is_none() {
                // To the caller, a conflict would mean that another client has its lock.
                created.map_err(|error| match error.kind {
                    ErrorKind::Conflict => Error::new(
                        ErrorKind::Invalid,
                        format!("the request needs the bucket \"{name}\": {error}"),
                    ),
                    _ => error,
                })?;
            }
            // A member that does not know the bucket yet would refuse the request.
            self.poll_members().await;
            self.bucket_named(name)
                .ok_or_else(|| Error::unavailable("the bucket was deleted again; nothing was done"))
        })
    }

    /// Waits a short time until all members that answer have the layout of this node. Returns whether they have.
    pub(crate) fn poll_members(&self) -> Boxed<'_, bool> {
        Boxed::new(async move {
            let epoch = self.layout().epoch();
            for _ in 0..CHECKS_MAX {
                let status = self.status().await;
                if status.nodes.iter().flat_map(|node| &node.own).all(|own| own.epoch >= epoch) {
                    return true;
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            false
        })
    }
}
