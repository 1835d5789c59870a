//! The changes within a range of positions, after a revision. Every watch and audit log reads through such feeds.
//!
//! Both halves of a shard begin with its last revision, so a feed goes on from a parent into the half with its range. If a split
//! divides that range, the feed ends after the parent's last change, and its owner begins one in each half.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use slipring_accounts::{Caller, KeyUse, Right, check, current_caller};
use slipring_model::{Error, ErrorKind, NodeId, Position, planted};
use slipring_requests::Held;
use slipring_tasks::Boxed;
use tokio::time::{Instant, sleep};

use super::entries::no_leader;
use super::pages::{Changes, DetailedChanges, serve};
use super::{Changed, Depth, RETRY_AFTER, WAIT, WATCH_BYTES, Watched, details};
use crate::forward::find_leader;
use crate::message::{Body, Filter};
use crate::shard::Shard;

/// An audit log cannot skip a large page, so it waits longer than a client.
const DETAILS_PATIENCE: Duration = Duration::from_secs(10);

pub(super) struct Feed {
    shard: Arc<Shard>,
    /// The positions of its keys. They may be only a part of its shard.
    range: RangeInclusive<Position>,
    filter: Filter,
    revision: u64,
    depth: Depth,
    caller: Option<Caller>,
    _memory: Held,
}

impl Feed {
    pub(super) async fn begin(shard: Arc<Shard>, watched: Watched) -> Result<Self, Error> {
        let mut feed = Self::resume(Arc::clone(&shard), &watched, 0)?;
        if watched.depth == Depth::Details && watched.after.is_none() {
            details::hold_from_now(&shard).await?;
        }
        let now = crate::admin::revision(&shard).await?;
        feed.revision = watched.after.unwrap_or(now);
        if feed.revision > now {
            let message = format!(
                "the shard is at revision {now}, and has no revision {}; watch from an earlier one",
                feed.revision
            );
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        Ok(feed)
    }

    /// Begins after a revision that the shard has reached.
    pub(super) fn resume(shard: Arc<Shard>, watched: &Watched, revision: u64) -> Result<Self, Error> {
        let (bucket, filter) = (Some(shard.id.bucket), watched.filter.clone());
        let keys: &[(&[u8], KeyUse)] = if filter.is_prefix { &[] } else { &[(&filter.key, KeyUse::READS)] };
        check(Right::Read, bucket, keys, &[])?;
        if filter.is_prefix {
            check(Right::List, bucket, &[], &[])?;
        }
        Ok(Self {
            _memory: shard.host.requests().clients.memory.hold(WATCH_BYTES + filter.key.len())?,
            range: shard.id.range(),
            shard,
            filter,
            revision,
            depth: watched.depth,
            caller: current_caller(),
        })
    }

    pub(super) fn within(self, range: RangeInclusive<Position>) -> Self {
        Self { range, ..self }
    }

    /// A feed of the same keys in another shard of the bucket.
    pub(super) fn in_shard(&self, shard: &Arc<Shard>, revision: u64) -> Result<Self, Error> {
        Ok(Self {
            shard: Arc::clone(shard),
            range: shard.id.range(),
            filter: self.filter.clone(),
            revision,
            depth: self.depth,
            caller: self.caller.clone(),
            _memory: shard.host.requests().clients.memory.hold(WATCH_BYTES + self.filter.key.len())?,
        })
    }

    pub(super) fn shard(&self) -> &Arc<Shard> {
        &self.shard
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// As `Watch::next`. [`Error::shard_split`] ends a feed whose range is divided.
    pub(super) async fn next(&mut self) -> Result<Vec<Changed>, Error> {
        let host = Arc::clone(&self.shard.host);
        let deadline = Instant::now() + host.local.timeouts.request;
        let Changes { mut changes, revision, .. } = loop {
            self.follow_splits();
            self.shard.queues.lock().end.clone().filter(|end| !end.is_shard_split()).map_or(Ok(()), Err)?;
            if host.local.routing.load().layout.is_hidden(self.shard.id.bucket) {
                let message =
                    "the bucket was rewound; read the keys again, and go on from their new revisions";
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            let error = match self.next_page().await {
                Ok(page) => break page,
                Err(error) => error,
            };
            let may_pass = matches!(error.kind, ErrorKind::Overloaded | ErrorKind::Unavailable);
            if !may_pass || error.is_shard_split() || Instant::now() >= deadline {
                return Err(error);
            }
            if error.kind == ErrorKind::Unavailable {
                find_leader(&self.shard);
            }
            sleep(RETRY_AFTER).await;
        };
        self.revision = self.revision.max(revision);
        let (bucket, layout) = (self.shard.id.bucket, Arc::clone(&host.local.view().layout));
        let together = layout.together(bucket);
        changes.retain(|change| {
            // Planted bug: each half reports all the last changes of its parent.
            (self.range.contains(&together.slot(&change.key).start()) || planted("HalvesRepeatParent"))
                && self.caller.as_ref().is_none_or(|caller| caller.sees(bucket, &change.key))
        });
        Ok(changes)
    }

    /// Moves to the latest shard that contains the whole range.
    fn follow_splits(&mut self) {
        let contains = |half: &&Arc<Shard>| {
            half.id.range().contains(self.range.start()) && half.id.range().contains(self.range.end())
        };
        let mut shard = &self.shard;
        while let Some(half) = shard.halves().find(contains) {
            shard = half;
        }
        self.shard = Arc::clone(shard);
    }

    async fn next_page(&self) -> Result<Changes, Error> {
        let shard = &self.shard;
        if shard.lineage.successors().is_some() {
            return self.rest_of(shard).await?.ok_or_else(Error::shard_split);
        }
        match (self.ask(shard, shard.leader().map(|leader| leader.node)).await, shard.lineage.parent_shard())
        {
            // The log of a half begins at the split.
            (Err(error), Some(parent)) if error.kind == ErrorKind::Conflict => {
                self.rest_of(&parent).await?.ok_or(error)
            }
            (answer, _) => answer,
        }
    }

    /// The next changes of a shard that has split, from any replica. `None` if there are no more, or if its log is gone.
    async fn rest_of(&self, parent: &Arc<Shard>) -> Result<Option<Changes>, Error> {
        let mut failure = None;
        for node in parent.holder_nodes() {
            match self.ask(parent, Some(node)).await {
                Ok(page) if page.revision > self.revision => return Ok(Some(page)),
                Ok(_) => {}
                Err(error) if error.kind == ErrorKind::Conflict => failure = Some(error),
                Err(_) => {}
            }
        }
        match parent.last_mark().await? {
            Some(last) if last.revision > self.revision => Err(failure.unwrap_or_else(no_leader)),
            _ => Ok(None),
        }
    }

    fn ask<'a>(&'a self, shard: &'a Arc<Shard>, node: Option<NodeId>) -> Boxed<'a, Result<Changes, Error>> {
        Boxed::new(async move {
            let (host, after, filter) = (&shard.host, self.revision, self.filter.clone());
            match node.ok_or_else(no_leader)? {
                node if node == host.local.me => serve(Arc::clone(shard), after, filter, self.depth).await,
                node if self.depth == Depth::Details => {
                    let question = Body::DetailedChanges { after, filter };
                    let (mut page, details): DetailedChanges =
                        host.ask((node, shard.id), &question, DETAILS_PATIENCE).await?;
                    for (change, detail) in page.changes.iter_mut().zip(details) {
                        change.detail = detail;
                    }
                    Ok(page)
                }
                node => host.ask((node, shard.id), &Body::Changes { after, filter }, 2 * WAIT).await,
            }
        })
    }
}
