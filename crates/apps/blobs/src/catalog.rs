//! The requests to the catalog of one bucket. They need no right of a client: the callers check those.

use std::sync::Arc;

use slipring_catalog::{
    Actor, Answer, CATALOG, Call, Coding, Extent, ExtentId, KEY, Refusal, Request, ShardId,
};
use slipring_model::{BucketId, Error};
use slipring_node::CallOptions;
use slipring_node::accounts::{current_caller, with_all_rights};
use slipring_tasks::Boxed;

use crate::error::{BlobError, CallError, wrong_answer};
use crate::files::FileId;
use crate::host::BlobHost;
use crate::ledger::Tally;
use crate::metrics::Incident;

/// The most failed audits that a lost shard counts as. A small shard counts as one for each piece.
const FAILURES_PER_SHARD_MAX: usize = 8;

#[derive(Clone)]
pub(crate) struct Records {
    pub(crate) host: Arc<BlobHost>,
    pub(crate) bucket: BucketId,
}

/// The damage of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    WrongPiece,
    Missing,
    Withheld,
}

impl Records {
    /// The answer, which may be a refusal.
    pub(crate) fn ask(&self, request: Request) -> Boxed<'_, Result<Answer, Error>> {
        Boxed::new(async move {
            with_all_rights(|| {
                self.host.node.call(&CATALOG, self.bucket, KEY, Call(request), CallOptions::default())
            })
            .await
        })
    }

    pub(crate) async fn call(&self, request: Request) -> Result<Answer, BlobError> {
        Ok(self.try_call(request).await?)
    }

    /// As [`Records::call`], but the error keeps the catalog's refusal.
    pub(crate) async fn try_call(&self, request: Request) -> Result<Answer, CallError> {
        match self.ask(request).await? {
            Answer::Refused(refusal) => Err(CallError::Refused(refusal)),
            answer => Ok(answer),
        }
    }

    /// As [`Records::call`], for a request that the audit log may record.
    pub(crate) async fn change(&self, actor: Actor, request: Request) -> Result<Answer, BlobError> {
        self.call(request.by(actor)).await
    }

    pub(crate) async fn extents(&self, request: Request) -> Result<Vec<(ExtentId, Extent)>, Error> {
        let Answer::Extents(extents) = self.ask(request).await? else { return Err(wrong_answer()) };
        Ok(extents)
    }

    /// The shards of an extent. `None` if it was deleted, or has none yet.
    pub(crate) async fn coding(&self, id: ExtentId) -> Result<Option<Coding>, Error> {
        Ok(self.extents(Request::Find(vec![id])).await?.pop().and_then(|(_, extent)| extent.coding))
    }

    /// Switches an extent to its planned shards, and removes those that it had.
    pub(crate) async fn switch(
        &self,
        extent: ExtentId,
        planned: Vec<ShardId>,
        coding: Coding,
    ) -> Result<(), CallError> {
        let Answer::Unnamed(unnamed) = self.try_call(Request::Switch { extent, planned, coding }).await?
        else {
            return Err(wrong_answer().into());
        };
        self.host.peers.remove(self.bucket, unnamed).await;
        Ok(())
    }

    /// Notes damage in the record. Only the first note counts against the holder, and only if the record still names the shard: a
    /// holder rightly removes all others.
    pub(crate) async fn mark(&self, (extent, coding): (ExtentId, &Coding), shard: ShardId, damage: Damage) {
        match self.ask(Request::Mark { extent, shard }).await {
            Ok(Answer::Done) => {
                let (node, ExtentId { stream, index }) = (shard.node.short(), extent);
                Incident::Damaged.note(format_args!("{damage:?} on node {node}, in extent {stream}-{index}"));
                let failed = if damage == Damage::WrongPiece {
                    1
                } else {
                    coding.shape().stripes().min(FAILURES_PER_SHARD_MAX)
                };
                self.host.find(shard.node, Tally { failed: failed as u64, ..Tally::default() });
            }
            Ok(Answer::Refused(Refusal::Outdated | Refusal::Abandoned)) => {}
            failed => Incident::BackgroundTask.note(format_args!("a damaged shard is not noted: {failed:?}")),
        }
    }

    pub(crate) fn file(&self, extent: ExtentId, shard: ShardId) -> FileId {
        FileId { bucket: self.bucket, extent, tag: shard.tag }
    }
}

/// The caller of the current request, for the audit log.
pub(crate) fn current_actor() -> Actor {
    match current_caller() {
        Some(caller) => {
            Actor::Client { user: caller.name().to_owned(), address: caller.address().to_owned() }
        }
        None => Actor::Library,
    }
}
