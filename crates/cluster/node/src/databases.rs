//! Changes of the labels of buckets: their names, and their numbers as Redis databases.
//!
//! Each node resolves a label with its own layout, so a swap and a renaming need a fence.

use slipring_accounts::{Right, check};
use slipring_layout_group::PROPOSAL_PATIENCE;
use slipring_model::{BucketId, BucketName, BucketPolicy, Error, ErrorKind, planted};
use slipring_ring::{Command, LabelChange, Labels, Switch};
use slipring_tasks::Boxed;

use crate::fences::Fencer;
use crate::history::Edit;
use crate::internals::Internals;
use crate::node::Node;

/// The labels of a cluster's buckets, for the gateways. Each change has the errors of [`Node::propose`].
pub struct BucketLabels<'n>(pub &'n Node);

impl<'n> BucketLabels<'n> {
    /// The epoch of the node's layout. A resolved label is valid while this stays.
    #[must_use]
    #[inline]
    pub fn epoch(self) -> u64 {
        self.0.running.local.routing.load().epoch()
    }

    /// Creates a bucket with a chosen database number.
    pub fn create(self, name: BucketName, policy: BucketPolicy, number: u32) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            check(Right::Manage, None, &[], &[])?;
            let command = Command::CreateBucket { name, policy };
            self.0.commit_edit(Edit::Command { command, number: Some(number) }).await?;
            Internals::of(self.0).await_members().await;
            Ok(())
        })
    }

    /// Reserves at least `count` databases. Each bucket keeps its number.
    pub fn reserve(self, count: u32) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            check(Right::Manage, None, &[], &[])?;
            self.0.commit_edit(Edit::Labels(LabelChange::Reserve(count))).await?;
            Internals::of(self.0).await_members().await;
            Ok(())
        })
    }

    /// The bucket of a database. Creates that of a reserved one, without a check of rights.
    ///
    /// A read needs this too: only the layout group knows that no other node has created the bucket and written to it.
    pub fn open(self, number: u32) -> Boxed<'n, Result<BucketId, Error>> {
        Boxed::new(async move {
            let node = self.0;
            let find = || node.layout().bucket_of_database(number);
            if let Some(bucket) = find() {
                return Ok(bucket);
            }
            // The clients of an application start together, and one proposal serves them all.
            let turn = tokio::time::timeout(PROPOSAL_PATIENCE, node.running.creating.lock()).await;
            if find().is_none() {
                node.running.requests.check_room_for_bucket()?;
                node.commit_edit(Edit::Labels(LabelChange::Open(number))).await?;
                drop(turn);
                Internals::of(node).await_members().await;
            }
            find().ok_or_else(|| Error::unavailable("the bucket was deleted again"))
        })
    }

    /// Exchanges the numbers of two buckets, in which the gateway has checked the rights of its client.
    pub fn swap(self, pair: [(u32, BucketId); 2]) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(self.change(LabelChange::Swap(pair)))
    }

    /// Renames a bucket. The rules of users name buckets, so this needs the right to change users too.
    pub fn rename(self, bucket: BucketId, name: BucketName) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            check(Right::Manage, None, &[], &[])?;
            check(Right::Govern, None, &[], &[])?;
            let node = self.0;
            let (old, own_name) = node
                .layout()
                .buckets()
                .get(&bucket)
                .map(|entry| {
                    (entry.name.to_string(), Internals::of(node).own_bucket_name(&entry.policy.service))
                })
                .unwrap_or_default();
            // The service would begin again in a new bucket, and grant a lock twice, for example.
            if Internals::of(node).is_application_bucket(bucket) || node.running.services.is_own_bucket(&old)
            {
                let message = format!(
                    "the bucket \"{old}\" cannot be renamed, because its service finds it by this name"
                );
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            let new = name.to_string();
            // Its service would take the bucket over, and the rule above would forbid the way back.
            if node.running.services.is_own_bucket(&new) && own_name != Some(&new) {
                let message = format!("the name \"{name}\" is reserved for a service; choose another name");
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            for application in node.running.applications() {
                application.prepare_rename(bucket).await?;
            }
            self.change(LabelChange::Set(vec![Labels { bucket, name: Some(name), number: None }])).await
        })
    }

    async fn change(self, change: LabelChange) -> Result<(), Error> {
        // Planted bug: `SWAPDB` commits without a fence, so a node with an older layout still uses the former numbers.
        if planted("SwapWithoutFence") {
            return self.0.commit_edit(Edit::Labels(change)).await.map(drop);
        }
        Fencer::of(self.0)?.switch(Switch::Labels(change)).await
    }
}
