//! A watch as a stream of pages, for HTTP and gRPC.
//!
//! The node fetches a page only after the connection has taken the previous one. So a client that does not read occupies
//! one page, and gets an error when the log has dropped its revision.
//!
//! Invariant: a client that continues after the revision of its last page misses no change, and gets none twice.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{Stream, StreamExt, once, try_unfold};
use slipring_model::{BucketId, Error, ErrorKind, limits};
use slipring_node::accounts::{Right, check};
use slipring_node::{BucketWatch, Changed, ClientMemory, Internals, Node, Watch, WatchCursor, Watched};
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, sleep};

/// The time that a stream waits for a new leader. It covers the detection of a silent leader, and an election.
const LEADER_PATIENCE: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// The request of a client.
pub(crate) struct Asked {
    pub(crate) bucket: BucketId,
    pub(crate) key: Bytes,
    pub(crate) is_prefix: bool,
    pub(crate) after: Option<u64>,
    pub(crate) shard: Option<u32>,
    /// Present for a watch of all shards: `now`, or a [`WatchCursor`].
    pub(crate) cursor: Option<String>,
    /// The memory of the client's user, if users have limits.
    pub(crate) memory: Option<ClientMemory>,
}

/// Some changes, or only the progress of the watch.
pub(crate) struct Page {
    pub(crate) changes: Vec<Changed>,
    /// All changes up to this revision are in this page or in earlier ones. With a `place`, it is the highest of its revisions.
    pub(crate) revision: u64,
    /// Present in a watch of all shards.
    pub(crate) place: Option<Place>,
}

/// Where a page is in a watch of all shards.
pub(crate) struct Place {
    /// The shard of its changes.
    pub(crate) shard: u8,
    /// All changes up to this cursor are in this page or in earlier ones.
    pub(crate) cursor: WatchCursor,
}

enum Source {
    Shard(Watch),
    Bucket(BucketWatch),
}

impl Source {
    fn page(&self, shard: u8, changes: Vec<Changed>) -> Page {
        let (revision, cursor) = match self {
            Self::Shard(watch) => (watch.revision(), watch.cursor()),
            Self::Bucket(watch) => (watch.cursor().highest(), Some(watch.cursor())),
        };
        Page { changes, revision, place: cursor.map(|cursor| Place { shard, cursor: cursor.clone() }) }
    }

    async fn next(&mut self) -> Result<Page, Error> {
        let (shard, changes) = match self {
            Self::Shard(watch) => watch.next_of_shard().await?,
            Self::Bucket(watch) => watch.next().await?,
        };
        Ok(self.page(shard, changes))
    }
}

/// Begins watches that end when the port stops.
#[derive(Clone)]
pub(crate) struct WatchPages {
    pub(crate) node: Node,
    pub(crate) stopping: Receiver<bool>,
}

impl Page {
    /// The bytes of all keys and values.
    pub(crate) fn bytes(&self) -> usize {
        let bytes = |change: &Changed| change.key.len() + change.value.as_ref().map_or(0, Bytes::len);
        self.changes.iter().map(bytes).sum()
    }
}

impl WatchPages {
    /// Begins a watch. Its first page is empty, and has the revision after which it begins. An error ends the stream.
    pub(crate) async fn open(self, asked: Asked) -> Result<impl Stream<Item = Result<Page, Error>>, Error> {
        // The node checks the keys. This check comes first, so that no error describes the bucket to a user without rights.
        check(Right::Read, Some(asked.bucket), &[], &[])?;
        let watched = watched(&asked)?;
        let watch = match asked.cursor.as_deref() {
            None => Source::Shard(self.node.watch(asked.bucket, watched).await?),
            Some(cursor) => {
                let after = (cursor != "now").then(|| cursor.parse()).transpose()?;
                Source::Bucket(self.node.watch_all(asked.bucket, asked.key, after).await?)
            }
        };
        let memory = asked.memory.unwrap_or_else(|| Internals::of(&self.node).client_memory().clone());
        let first = watch.page(0, Vec::new());
        let rest = try_unfold((watch, self.stopping, memory), |(mut watch, mut stopping, memory)| async {
            let page = next(&mut watch, &mut stopping).await?;
            // The port counts the page while it is sent, but cannot refuse it.
            drop(memory.hold(page.bytes())?);
            Ok(Some((page, (watch, stopping, memory))))
        });
        Ok(once(async { Ok(first) }).chain(rest))
    }
}

fn watched(asked: &Asked) -> Result<Watched, Error> {
    let invalid = |message: String| Error::new(ErrorKind::Invalid, message);
    let key = asked.key.clone();
    if key.len() > limits::KEY_BYTES_MAX || key.is_empty() && !asked.is_prefix {
        return Err(invalid(format!(
            "a key must have 1 to {} bytes, not {}",
            limits::KEY_BYTES_MAX,
            key.len()
        )));
    }
    if asked.cursor.is_some() && (!asked.is_prefix || asked.after.is_some() || asked.shard.is_some()) {
        return Err(invalid(
            "a cursor is for a prefix in all shards; set prefix, and leave after and shard out".to_owned(),
        ));
    }
    let mut watched = if asked.is_prefix { Watched::prefix(key) } else { Watched::key(key) };
    if let Some(revision) = asked.after {
        watched = watched.after(revision);
    }
    if let Some(shard) = asked.shard {
        let missing = |_| invalid(format!("there is no shard {shard}; `slipring status` shows the shards"));
        watched = watched.in_shard(u8::try_from(shard).map_err(missing)?);
    }
    Ok(watched)
}

async fn next(watch: &mut Source, stopping: &mut Receiver<bool>) -> Result<Page, Error> {
    tokio::select! {
    biased;
    // A dropped sender means the same as `true`.
    _ = stopping.wait_for(|is_stopping| *is_stopping) => {
        let message = "the node is stopping; continue the watch on another node, after the last revision";
        Err(Error::new(ErrorKind::Unavailable, message))
    }
    page = page(watch) => page, }
}

/// A node that finds no leader for long may be cut off. The error then lets its client change to another node.
async fn page(watch: &mut Source) -> Result<Page, Error> {
    // A watch of all shards has that patience itself.
    let is_of_one_shard = matches!(watch, Source::Shard(watch) if watch.cursor().is_none());
    let deadline = Instant::now() + if is_of_one_shard { LEADER_PATIENCE } else { Duration::ZERO };
    loop {
        match watch.next().await {
            Err(error) if error.kind == ErrorKind::Unavailable && Instant::now() < deadline => {
                sleep(RETRY_PAUSE).await;
            }
            page => return page,
        }
    }
}
