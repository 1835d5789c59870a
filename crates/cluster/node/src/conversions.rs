//! The conversions of buckets, as operators begin, follow and cancel them. `repair` has their driver.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_accounts::{Right, check};
use slipring_layout_group::PROPOSAL_PATIENCE;
use slipring_model::{BucketId, BucketPolicy, Error, ErrorKind, StateKind};
use slipring_repair::{CONVERSION_SERVICE, ConversionProgress, Converter, RaiseFence, drive_conversions};
use slipring_requests::CallOptions;
use slipring_ring::{Amendment, ConversionChange, ConversionOutcome, Layout, Proposal};
use slipring_service::RedisReply;
use slipring_tasks::{Boxed, block_in_place};
use tokio::time::timeout;

use crate::application::Application;
use crate::fences::Fencer;
use crate::history::Edit;
use crate::internals::Internals;
use crate::node::Node;

/// The conversions of a cluster's buckets, for the gateways. Each change has the errors of [`Node::propose`].
#[derive(Clone, Copy)]
pub struct BucketConversions<'n>(pub &'n Node);

impl<'n> BucketConversions<'n> {
    /// Begins to convert a bucket. Does nothing if it has this policy, or is being converted to it.
    pub fn begin(self, source: BucketId, policy: BucketPolicy) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            check(Right::Manage, None, &[], &[])?;
            let node = self.0;
            let has_begun = |layout: &Layout| {
                let conversions = layout.conversions();
                let bucket = conversions.of_source(source).map_or(source, |running| running.target);
                layout.buckets().get(&bucket).is_some_and(|entry| entry.policy == policy)
            };
            let layout = node.layout();
            if has_begun(&layout) {
                return Ok(());
            }
            if Internals::of(node).is_application_bucket(source)
                || !is_converted(StateKind::of_service(&policy.service))
            {
                let message = format!(
                    "the service \"{}\" manages its buckets itself, so they cannot be converted; `slipring bucket set` changes \
                     their number of copies",
                    policy.service
                );
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            // The layout's own objections come first, because they would outlast a wait for absent members.
            let change = ConversionChange::Begin { source, policy: policy.clone(), revision: 0 };
            let proposal = Proposal::Amendment(Amendment::Convert { change, author: None });
            block_in_place(|| Layout::clone(&layout).apply_proposal(u64::MAX, &proposal))?;
            node.running.requests.check_policy(&policy)?;
            node.running.requests.check_room_for_bucket()?;
            let unchanged = |error| Error::unavailable(format!("{error}; nothing was changed"));
            self.converter()?.probe_members().await.map_err(unchanged)?;
            check_applications(node.clone(), source).await?;
            for application in node.running.applications() {
                application.prepare_conversion(source).await?;
            }
            let revision = node.running.shards.barrier(source).await.map_err(unchanged)?;
            let change = ConversionChange::Begin { source, policy: policy.clone(), revision };
            commit_patiently(node, Edit::Conversion(change), &has_begun).await
        })
    }

    /// Ends the conversion of a bucket, which keeps its policy.
    pub fn cancel(self, bucket: BucketId) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            check(Right::Manage, None, &[], &[])?;
            let message =
                "the bucket is not being converted; to undo a finished conversion, convert it again";
            let running = self.0.layout().conversions().of_source(bucket).copied();
            let target = running.ok_or(Error::new(ErrorKind::Conflict, message))?.target;
            let is_cancelled = |layout: &Layout| {
                let conversions = layout.conversions();
                conversions.of_target(target).is_none()
                    && conversions.outcome(bucket) == Some(&ConversionOutcome::Cancelled)
            };
            commit_patiently(self.0, Edit::Conversion(ConversionChange::Cancel(target)), &is_cancelled).await
        })
    }

    /// The progress of the conversion with this target.
    pub fn progress(self, target: BucketId) -> Boxed<'n, Result<ConversionProgress, Error>> {
        Boxed::new(async move { Ok(self.converter()?.progress(target, self.0.layout_group().leader).await) })
    }

    /// Whether requests on a bucket can run: it has this id still, and no fence pauses them.
    #[must_use]
    pub fn is_open(self, bucket: BucketId) -> bool {
        self.0.running.requests.unfenced(bucket) == Some(bucket)
    }

    /// Whether no fence pauses a bucket, or the one that has taken its place.
    #[must_use]
    pub fn has_passed(self, bucket: BucketId) -> bool {
        self.0.running.requests.unfenced(bucket).is_some()
    }

    /// Waits at the fence of a bucket, for at most the request timeout. Returns the current id of the bucket.
    pub fn pass_fence(self, bucket: BucketId) -> Boxed<'n, Result<BucketId, Error>> {
        Boxed::new(
            async move { self.0.running.requests.pass_fence(bucket, &mut CallOptions::default()).await },
        )
    }

    pub(crate) fn start(self) {
        let node = self.0.clone();
        let converter = Arc::new(node.running.repair.converter(&node.running.requests));
        Internals::of(&node).add_application(&converter);
        let raise: RaiseFence = Box::new(move |bucket| {
            let node = node.clone();
            Box::pin(async move {
                check_applications(node.clone(), bucket).await?;
                Fencer::of(&node)?.raise_for_conversion(bucket).await
            })
        });
        self.0.run_worker("conversion", drive_conversions(converter, raise));
    }

    fn converter(self) -> Result<Arc<Converter>, Error> {
        Internals::of(self.0)
            .application()
            .ok_or_else(|| Error::unavailable("the node stops; use another one"))
    }
}

/// As [`Node::commit_edit`], but waits for a change that slow disks commit after its proposal has timed out.
pub(crate) async fn commit_patiently(
    node: &Node,
    edit: Edit,
    is_made: &(dyn Fn(&Layout) -> bool + Sync),
) -> Result<(), Error> {
    match node.commit_edit(edit).await {
        Err(error) if error.kind == ErrorKind::OutcomeUnknown => {
            // The leader appends a change only after a blank entry has committed in time, and the change takes about as long.
            let mut epochs = node.running.local.routing.epochs();
            let made = epochs.wait_for(|_| is_made(&node.layout()));
            timeout(PROPOSAL_PATIENCE * 2, made)
                .await
                .is_ok_and(|made| made.is_ok())
                .then_some(())
                .ok_or(error)
        }
        committed => committed.map(drop),
    }
}

/// To an application, a conversion gives the name of one bucket to another.
pub(crate) fn check_applications(node: Node, bucket: BucketId) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        for application in node.running.applications() {
            application.prepare_rename(bucket).await?;
        }
        Ok(())
    })
}

/// Whether a conversion copies this kind of state.
pub(crate) fn is_converted(kind: StateKind) -> bool {
    use StateKind::*;
    match kind {
        Keys | CachedKeys | Functions | Queues | Locks | RateLimits | ServiceRecords => true,
        // Files, signatures and votes outside of the bucket depend on its id or on its revisions.
        UniqueNames | AuditLogs | Blobs | BlobSettings | OpenUploads => false,
        // Its entries name the old id, and end with it.
        ConflictJournal => false,
        // These are in no bucket.
        BucketPolicies | Users | KeyEvents | BackupSchedule | JoinTokens | S3Secrets | Federation
        | Members | History | ScriptCache => false,
    }
}

impl Application for Converter {
    fn service(&self) -> &'static str {
        CONVERSION_SERVICE
    }

    fn redis(self: Arc<Self>, _: &str, _: &[Bytes]) -> BoxFuture<'static, Result<RedisReply, Error>> {
        Box::pin(async { Err(Error::new(ErrorKind::Invalid, "a conversion has no Redis commands")) })
    }

    fn answer(self: Arc<Self>, _: Bytes, data: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        Box::pin(async move { Converter::answer(&self, &data).await })
    }
}
