//! Watches: a client reads the changes of some keys from the log of their shard.
//!
//! A watch is only a revision on the client's node. It asks the current leader for the next page, so it survives any other node, and
//! a client that does not read costs no more memory.

mod all_shards;
mod details;
mod entries;
mod feed;
mod pages;
mod strings;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind, Slot, limits};

use crate::message::Filter;
use crate::shard::Shard;
pub use all_shards::{BucketWatch, WatchCursor};
pub use details::Detail;
use feed::Feed;
pub(crate) use pages::{serve, serve_detailed};

/// A question for changes waits this long for the first one.
const WAIT: Duration = Duration::from_secs(1);
/// The memory that counts for a watch, and for its question on the leader, besides the key.
const WATCH_BYTES: usize = 2048;
/// The backoff while the shard has no leader.
const RETRY_AFTER: Duration = Duration::from_millis(25);

/// The keys to watch, and the revision to begin after.
#[derive(Clone, Debug)]
pub struct Watched {
    filter: Filter,
    after: Option<u64>,
    shard: Option<u8>,
    /// The shard count to which `shard` refers, if the caller follows splits itself.
    among: Option<u8>,
    depth: Depth,
}

/// How much a watch tells about a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    Values,
    Details,
}

/// One change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Changed {
    /// The key.
    pub key: Bytes,
    /// The new value; `None` if the key was deleted or has expired. The value of a collection, such as a hash, is empty.
    pub value: Option<Bytes>,
    /// The Unix time in milliseconds at which the value expires.
    pub expires_at: Option<u64>,
    /// The revision of the change. No other change of the shard has it.
    pub revision: u64,
    /// Present if the watch has asked for details, unless the value describes the whole change.
    #[doc(hidden)]
    #[serde(skip)]
    pub detail: Option<Box<Detail>>,
}

/// The changes of some keys, in the order of their shard, without a gap or a duplicate.
pub struct Watch {
    source: Source,
    /// Whether its caller begins the watches of the halves after a split.
    ends_at_split: bool,
}

enum Source {
    Shard(Feed),
    AllShards(BucketWatch),
}

impl Watched {
    /// One key, from now on.
    #[must_use]
    pub fn key(key: Bytes) -> Self {
        let filter = Filter { key, is_prefix: false };
        Self { filter, after: None, shard: None, among: None, depth: Depth::Values }
    }

    /// All keys that begin with these bytes, from now on.
    #[must_use]
    pub fn prefix(prefix: Bytes) -> Self {
        let mut watched = Self::key(prefix);
        watched.filter.is_prefix = true;
        watched
    }

    /// Begins with the first change after this revision.
    #[must_use]
    pub fn after(self, revision: u64) -> Self {
        Self { after: Some(revision), ..self }
    }

    /// Watches this shard. A prefix needs a shard if the bucket has several fixed shards, unless the prefix contains a hash tag.
    #[must_use]
    pub fn in_shard(self, shard: u8) -> Self {
        Self { shard: Some(shard), ..self }
    }

    /// Watches a shard from the time when the shard count was `shards`. The watch ends with [`Error::shard_split`] after its last change.
    #[must_use]
    #[doc(hidden)]
    pub fn in_shard_of(self, shard: u8, shards: u8) -> Self {
        Self { shard: Some(shard), among: Some(shards), ..self }
    }

    /// Also reports the changes within keys, for the one audit log of the bucket. Writes slow down if this watch is far behind.
    #[must_use]
    #[doc(hidden)]
    pub fn with_details(self) -> Self {
        Self { depth: Depth::Details, ..self }
    }

    fn check_key(&self) -> Result<(), Error> {
        if self.filter.key.len() > limits::KEY_BYTES_MAX {
            return Err(Error::new(ErrorKind::Invalid, "the key is longer than 4096 bytes"));
        }
        Ok(())
    }

    /// The shard that contains the keys, out of `shards`. `slot` is the hash slot of the keys, if they all share one.
    fn shard(&self, slot: Option<Slot>, shards: u8) -> Result<u8, Error> {
        let fixed = slot.map(|slot| slot.start().shard(shards)).or((shards == 1).then_some(0));
        let message = match (fixed, self.shard) {
            (Some(fixed), asked) if asked.is_none_or(|asked| asked == fixed) => return Ok(fixed),
            (None, Some(asked)) if asked < shards => return Ok(asked),
            (Some(fixed), _) => format!("the keys are in shard {fixed}; leave the shard out"),
            (None, _) => format!(
                "each of the bucket's {shards} shards has revisions of its own; watch all with a cursor, watch a prefix \
                 with a hash tag, or name a shard from 0 to {}",
                shards - 1
            ),
        };
        Err(Error::new(ErrorKind::Invalid, message))
    }
}

impl Watch {
    /// Begins a watch in the shards that have the keys.
    pub(crate) async fn begin(shards: &[Arc<Shard>], watched: Watched) -> Result<Self, Error> {
        watched.check_key()?;
        let first = shards.first().expect("a strong bucket has a shard");
        let layout = Arc::clone(&first.host.local.view().layout);
        let (bucket, count) = (first.id.bucket, shards.len() as u8);
        let Filter { key, is_prefix } = &watched.filter;
        let slot = (!is_prefix || Slot::is_fixed_by(key)).then(|| layout.together(bucket).slot(key));
        let ends_at_split = watched.among.is_some();
        let source = match (watched.shard, watched.among) {
            (Some(number), Some(among)) if among != count => {
                let shard = shards.get(2 * usize::from(number)).and_then(|half| half.lineage.parent_shard());
                let parent = shard.filter(|parent| parent.id.of == among).zip(watched.after);
                let (parent, after) = parent.ok_or_else(Error::shard_split)?;
                Source::Shard(Feed::resume(parent, &watched, after)?)
            }
            (Some(_), None) if slot.is_none() && layout.shard_bytes(bucket).is_some() && count > 1 => {
                let message = "a split changes the numbers of the shards; in a bucket with shards=auto, leave the shard out";
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            (None, _) if slot.is_none() && count > 1 && layout.orders_across_shards(bucket) => {
                match watched.after {
                    None => Source::AllShards(BucketWatch::begin(shards, key.clone(), None).await?),
                    Some(after) => Source::Shard(before_first_split(first, &watched, after).await?),
                }
            }
            _ => {
                let number = watched.shard(slot, count)?;
                let shard = shards.get(usize::from(number)).expect("each position has a shard");
                let feed = Feed::begin(Arc::clone(shard), watched).await?;
                Source::Shard(match slot {
                    Some(slot) => feed.within(slot.start()..=slot.end()),
                    None => feed,
                })
            }
        };
        Ok(Self { source, ends_at_split })
    }

    /// All changes up to this revision were returned. If the watch has a [cursor](Self::cursor), this is the highest of its revisions.
    #[must_use]
    pub fn revision(&self) -> u64 {
        match &self.source {
            Source::Shard(feed) => feed.revision(),
            Source::AllShards(watch) => watch.cursor().highest(),
        }
    }

    /// Present once splits have spread the keys over several shards. Only a [`BucketWatch`] can continue from there.
    #[must_use]
    pub fn cursor(&self) -> Option<&WatchCursor> {
        if let Source::AllShards(watch) = &self.source { Some(watch.cursor()) } else { None }
    }

    /// Waits for the next changes. The list is empty if none has come for about a second. A cancelled call loses no change.
    ///
    /// # Errors
    /// - `Conflict`: the next changes have left the log, or the bucket was restored or rewound. Read the keys again, and watch from
    ///   their revision.
    /// - `Unavailable`: the shard has no leader. A later call goes on at the same revision.
    /// - `Overloaded`: the leader has no memory for the changes. A later call goes on at the same revision.
    /// - `Invalid`: the bucket was deleted.
    pub async fn next(&mut self) -> Result<Vec<Changed>, Error> {
        Ok(self.next_of_shard().await?.1)
    }

    /// As [`Self::next`], with the place of the changes in the cursor.
    #[doc(hidden)]
    pub async fn next_of_shard(&mut self) -> Result<(u8, Vec<Changed>), Error> {
        match &mut self.source {
            Source::AllShards(watch) => watch.next().await,
            Source::Shard(feed) => match feed.next().await {
                Err(error) if error.is_shard_split() && !self.ends_at_split => {
                    if feed.shard().id.of > 1 {
                        let message =
                            "the shard has split; watch from now on without a shard, and read the keys again";
                        return Err(Error::new(ErrorKind::Conflict, message));
                    }
                    self.source = Source::AllShards(BucketWatch::after_split(feed)?);
                    Ok((0, Vec::new()))
                }
                page => Ok((0, page?)),
            },
        }
    }
}

/// Continues a watch of a prefix in the bucket's only shard, which has split since. A later revision could belong to either half.
async fn before_first_split(half: &Shard, watched: &Watched, after: u64) -> Result<Feed, Error> {
    if let Some(parent) = half.lineage.parent_shard().filter(|parent| parent.id.of == 1)
        && parent.last_mark().await?.is_some_and(|last| after <= last.revision)
    {
        return Feed::resume(parent, watched, after);
    }
    let message = "the bucket has split into shards with revisions of their own; continue after the cursor of the last event, or \
                   watch from now on and read the keys again";
    Err(Error::new(ErrorKind::Conflict, message))
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}
