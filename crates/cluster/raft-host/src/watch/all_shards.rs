//! A watch of a prefix in all shards of a bucket: one feed for each shard, and a cursor with all their revisions.
//!
//! Both halves of a shard begin with its revision. So after a split, the cursor repeats each of its revisions, and the feed of each half
//! first takes its part of the parent's last changes.
//!
//! Invariant: the cursor covers exactly the changes that were returned.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, SelectAll, StreamExt, unfold};
use slipring_model::{Error, ErrorKind};
use slipring_tasks::try_join_all;
use tokio::time::{Instant, sleep, timeout_at};

use super::feed::Feed;
use super::{Changed, RETRY_AFTER, WAIT, Watched};
use crate::shard::{Shard, latest};

/// How long a feed waits for a leader. The other shards continue meanwhile, so only this feed can tell that the wait outlasts an election.
const LEADER_PATIENCE: Duration = Duration::from_secs(5);

/// The place of a [`BucketWatch`]: a revision for each shard. As text, the revisions are separated by dots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchCursor(Vec<u64>);

/// The changes of the keys with a prefix in all shards, without a gap or a duplicate.
///
/// The changes of each shard keep their order. Those of different shards do not, even if one transaction has made them.
pub struct BucketWatch {
    pages: SelectAll<BoxStream<'static, ShardPage>>,
    cursor: WatchCursor,
    /// The template for the feeds of halves. Its shard is the first of the cursor, and so the first to learn of a split.
    template: Feed,
}

struct ShardPage {
    shard: u8,
    changes: Result<Vec<Changed>, Error>,
    revision: u64,
}

impl WatchCursor {
    /// Moves past a change that a [`BucketWatch`] has returned for a shard.
    #[doc(hidden)]
    pub fn pass(&mut self, shard: u8, revision: u64) {
        if let Some(own) = self.0.get_mut(usize::from(shard)) {
            *own = revision;
        }
    }

    /// The highest of its revisions.
    #[must_use]
    pub fn highest(&self) -> u64 {
        self.0.iter().copied().max().unwrap_or(0)
    }

    /// The same place after the shards have split into `count`. `None` if no splits lead to that number.
    fn after_splits(&self, count: usize) -> Option<Self> {
        let halves = count / self.0.len();
        let revisions = self.0.iter().flat_map(|revision| std::iter::repeat_n(*revision, halves));
        count.is_multiple_of(self.0.len()).then(|| Self(revisions.collect()))
    }
}

impl fmt::Display for WatchCursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0.iter().map(u64::to_string).collect::<Vec<_>>().join("."))
    }
}

impl FromStr for WatchCursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = |_| {
            Error::new(
                ErrorKind::Invalid,
                "the cursor is invalid; give the one of the last event, or \"now\"",
            )
        };
        text.split('.').map(str::parse).collect::<Result<_, _>>().map(Self).map_err(invalid)
    }
}

impl BucketWatch {
    pub(crate) async fn begin(
        shards: &[Arc<Shard>],
        prefix: Bytes,
        after: Option<WatchCursor>,
    ) -> Result<Self, Error> {
        let watched = Watched::prefix(prefix);
        watched.check_key()?;
        let after = after.map(|cursor| for_present_shards(&cursor, shards)).transpose()?;
        let begin = |shard: &Arc<Shard>| {
            let after = after.as_ref().and_then(|cursor| cursor.0.get(usize::from(shard.id.number)).copied());
            Feed::begin(Arc::clone(shard), Watched { after, ..watched.clone() })
        };
        Self::of(try_join_all(shards.iter().map(begin).collect::<Vec<_>>()).await?)
    }

    /// Continues the feed of a bucket's only shard, which has ended at its split.
    pub(super) fn after_split(feed: &Feed) -> Result<Self, Error> {
        Self::in_halves(feed, &WatchCursor(vec![feed.revision()]))
    }

    fn of(feeds: Vec<Feed>) -> Result<Self, Error> {
        let first = feeds.first().expect("a strong bucket has a shard");
        Ok(Self {
            cursor: WatchCursor(feeds.iter().map(Feed::revision).collect()),
            template: first.in_shard(first.shard(), 0)?,
            pages: pages_of(feeds),
        })
    }

    /// Gives each of the latest shards a feed of its own. The shard of `template` has split.
    fn in_halves(template: &Feed, cursor: &WatchCursor) -> Result<Self, Error> {
        let halves = latest(template.shard().lineage.successors().expect("the shard has split"));
        let cursor = cursor.after_splits(halves.len()).expect("each split doubles the shards");
        let feeds = halves.iter().zip(cursor.0).map(|(half, revision)| template.in_shard(half, revision));
        Self::of(feeds.collect::<Result<_, _>>()?)
    }

    /// All changes up to this cursor were returned.
    #[must_use]
    pub fn cursor(&self) -> &WatchCursor {
        &self.cursor
    }

    /// Waits for the next changes, which are all of one shard. Returns its number too. The list is empty if none has come for about a
    /// second, or if the shards have split, which lengthens the cursor. A cancelled call loses no change.
    ///
    /// # Errors
    /// Those of [`Watch::next`](super::Watch::next), for one shard; `Unavailable` comes after five seconds without a leader. A later
    /// call continues in all shards.
    pub async fn next(&mut self) -> Result<(u8, Vec<Changed>), Error> {
        let deadline = Instant::now() + WAIT;
        while let Ok(Some(ShardPage { shard, changes, revision })) =
            timeout_at(deadline, self.pages.next()).await
        {
            // The cursor does not cover this page yet, so the new feeds read it again.
            if self.template.shard().lineage.successors().is_some() {
                *self = Self::in_halves(&self.template, &self.cursor)?;
                break;
            }
            let changes = changes?;
            self.cursor.pass(shard, revision);
            if !changes.is_empty() {
                return Ok((shard, changes));
            }
        }
        Ok((0, Vec::new()))
    }
}

/// A cursor from before a split stays valid, while the parents or the halves have the changes after it.
fn for_present_shards(cursor: &WatchCursor, shards: &[Arc<Shard>]) -> Result<WatchCursor, Error> {
    let fewest =
        shards.first().and_then(|shard| shard.host.local.view().layout.first_shards(shard.id.bucket));
    let is_of_bucket = fewest.is_none_or(|fewest| cursor.0.len() >= fewest.into());
    let message = "the cursor is of another number of shards; read the keys again, and watch from now on";
    cursor
        .after_splits(shards.len())
        .filter(|_| is_of_bucket)
        .ok_or_else(|| Error::new(ErrorKind::Conflict, message))
}

/// The pages of the feeds of all shards, in the order in which they arrive.
fn pages_of(feeds: Vec<Feed>) -> SelectAll<BoxStream<'static, ShardPage>> {
    let next = |(shard, mut feed): (u8, Feed)| async move {
        let began = Instant::now();
        let mut changes = feed.next().await;
        while changes
            .as_ref()
            .is_err_and(|error| error.kind == ErrorKind::Unavailable && !error.is_shard_split())
            && began.elapsed() < LEADER_PATIENCE
        {
            sleep(RETRY_AFTER).await;
            changes = feed.next().await;
        }
        Some((ShardPage { shard, changes, revision: feed.revision() }, (shard, feed)))
    };
    (0..).zip(feeds).map(|numbered| unfold(numbered, next).boxed()).collect()
}

impl std::fmt::Debug for BucketWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BucketWatch").finish_non_exhaustive()
    }
}
