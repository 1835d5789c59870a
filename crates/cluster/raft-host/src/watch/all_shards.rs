//! A watch of a prefix in all shards of a bucket: one watch for each shard, and a cursor with all their revisions.
//!
//! Invariant: the cursor covers exactly the changes that were returned.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::{BoxStream, SelectAll, StreamExt, unfold};
use slipring_model::{Error, ErrorKind};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Changed, RETRY_AFTER, WAIT, Watch, Watched};
use crate::shard::Shard;

/// The other shards go on while one has no leader, so only its own watch can tell that this has lasted longer than an election.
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
        if after.as_ref().is_some_and(|cursor| cursor.0.len() != shards.len()) {
            let message =
                "the cursor is of another number of shards; read the keys again, and watch from now on";
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        let begin = |shard: &Arc<Shard>| {
            let after = after.as_ref().and_then(|cursor| cursor.0.get(usize::from(shard.id.number)).copied());
            Watch::begin(Arc::clone(shard), Watched { after, ..watched.clone() })
        };
        let watches = try_join_all(shards.iter().map(begin).collect::<Vec<_>>()).await?;
        let cursor = WatchCursor(watches.iter().map(Watch::revision).collect());
        let next = |mut watch: Watch| async move {
            let began = Instant::now();
            let mut changes = watch.next().await;
            while changes.as_ref().is_err_and(|error| error.kind == ErrorKind::Unavailable)
                && began.elapsed() < LEADER_PATIENCE
            {
                sleep(RETRY_AFTER).await;
                changes = watch.next().await;
            }
            Some((ShardPage { shard: watch.shard.id.number, changes, revision: watch.revision }, watch))
        };
        Ok(Self { pages: watches.into_iter().map(|watch| unfold(watch, next).boxed()).collect(), cursor })
    }

    /// All changes up to this cursor were returned.
    #[must_use]
    pub fn cursor(&self) -> &WatchCursor {
        &self.cursor
    }

    /// Waits for the next changes, which are all of one shard. Returns its number too. The list is empty if none has come for about a
    /// second. A cancelled call loses no change.
    ///
    /// # Errors
    /// Those of [`Watch::next`], for one shard; `Unavailable` comes after five seconds without a leader. A later call goes on in all shards.
    pub async fn next(&mut self) -> Result<(u8, Vec<Changed>), Error> {
        let deadline = Instant::now() + WAIT;
        while let Ok(Some(ShardPage { shard, changes, revision })) =
            timeout_at(deadline, self.pages.next()).await
        {
            let changes = changes?;
            self.cursor.pass(shard, revision);
            if !changes.is_empty() {
                return Ok((shard, changes));
            }
        }
        Ok((0, Vec::new()))
    }
}
