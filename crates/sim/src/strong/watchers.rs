//! Watchers: each follows all changes of one shard, and moves from host to host with its revision.
//!
//! A watcher that falls out of the log begins another stream at the current revision.

mod rules;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{Error, ErrorKind};
use slipring_node::{Node, Watch, Watched};

use super::key_in;
use crate::guest::{BUCKET, GuestClient};
use crate::history::Operation;
use crate::journal::Journal;
use crate::violation::Violation;
use rules::Stream;

const WATCHERS_PER_SHARD: u8 = 2;
/// How long a watcher waits after an error.
const RETRY: Duration = Duration::from_millis(50);

/// The watchers of one run.
pub(super) struct Watchers {
    shards: u8,
    all: Vec<Mutex<Watcher>>,
    /// The first error that no fault excuses, and its time.
    broken: Mutex<Option<(u64, String)>>,
}

struct Watcher {
    shard: u8,
    /// The number of the task that reads for it. Earlier tasks drop their answers.
    reader: u64,
    /// The stream that it reads; none after it fell out of the log.
    stream: Option<Stream>,
    ended: Vec<Stream>,
}

/// A task that reads for a watcher, on one node.
struct Reader {
    watchers: Arc<Watchers>,
    index: usize,
    number: u64,
    node: Node,
    journal: Arc<Journal>,
    watch: Option<Watch>,
}

impl Watchers {
    pub(super) fn new(shards: u8) -> Self {
        let watcher = |number: u8| {
            let shard = number % shards;
            Mutex::new(Watcher {
                shard,
                reader: 0,
                stream: Some(Stream::new(shard, 0, 0)),
                ended: Vec::new(),
            })
        };
        Self {
            shards,
            all: (0..shards * WATCHERS_PER_SHARD).map(watcher).collect(),
            broken: Mutex::default(),
        }
    }

    /// Moves one watcher to the node of a client.
    pub(super) fn adopt_one(self: &Arc<Self>, client: &mut GuestClient) {
        let index = client.rng.usize(..self.all.len());
        let mut reader = self.adopt(index, client);
        tokio::spawn(async move {
            while reader.with(|_| ()).is_some() {
                reader.read().await;
            }
        });
    }

    /// Lets every watcher read up to the current revision on the node of a client. Returns whether all have.
    pub(super) async fn catch_up(self: &Arc<Self>, client: &GuestClient) -> bool {
        for index in 0..self.all.len() {
            if !self.adopt(index, client).catch_up().await {
                return false;
            }
        }
        true
    }

    /// Applies the rules to all that the watchers received before this time.
    pub(super) fn check(&self, operations: &[Operation], until_ms: u64) -> Result<(), Violation> {
        if let Some((_, story)) = self.broken.lock().take().filter(|(at_ms, _)| *at_ms < until_ms) {
            return Err(Violation::new("no_broken_answer", story));
        }
        let mut streams = Vec::new();
        for watcher in self.all.iter().map(Mutex::lock) {
            streams.extend(watcher.ended.iter().chain(&watcher.stream).map(|stream| stream.before(until_ms)));
        }
        rules::check(&streams, operations, self.shards).map_err(|story| Violation::new("watch", story))
    }

    fn adopt(self: &Arc<Self>, index: usize, client: &GuestClient) -> Reader {
        let mut watcher = self.all.get(index).expect("indexes come from this list").lock();
        watcher.reader += 1;
        let (watchers, node, journal) = (Arc::clone(self), client.node.clone(), Arc::clone(&client.journal));
        Reader { watchers, index, number: watcher.reader, node, journal, watch: None }
    }
}

impl Reader {
    /// Uses the watcher, unless another task has adopted it.
    fn with<T>(&self, using: impl FnOnce(&mut Watcher) -> T) -> Option<T> {
        let mut watcher = self.watchers.all.get(self.index)?.lock();
        (watcher.reader == self.number).then(|| using(&mut watcher))
    }

    async fn catch_up(mut self) -> bool {
        let asked_ms = self.journal.now_ms();
        let Some(key) = self.with(|watcher| key_in(watcher.shard, self.watchers.shards, "key")) else {
            return false;
        };
        let Ok(current) = self.node.revision(BUCKET, &key).await else { return false };
        loop {
            let complete = |watcher: &mut Watcher| {
                watcher.stream.as_mut().is_some_and(|stream| stream.complete(current, asked_ms))
            };
            match self.with(complete) {
                Some(true) => return true,
                Some(false) if self.read().await => {}
                _ => return false,
            }
        }
    }

    /// Opens the watch, or reads one page. Returns whether the node answered.
    async fn read(&mut self) -> bool {
        let Err(error) = self.try_read().await else { return true };
        match error.kind {
            ErrorKind::Unavailable | ErrorKind::Overloaded => {}
            ErrorKind::Conflict => {
                self.watch = None;
                self.with(|watcher| watcher.ended.extend(watcher.stream.take()));
                self.journal.count("watchers that fell out of the log", 1);
                return true;
            }
            _ => {
                let story = format!("watcher {}: {error:?}", self.index);
                self.watchers.broken.lock().get_or_insert((self.journal.now_ms(), story));
            }
        }
        tokio::time::sleep(RETRY).await;
        false
    }

    async fn try_read(&mut self) -> Result<(), Error> {
        let Some(watch) = &mut self.watch else { return self.open().await };
        let changes = watch.next().await?;
        let (revision, now_ms) = (watch.revision(), self.journal.now_ms());
        self.journal.count("changes watched", changes.len() as u64);
        self.with(|watcher| watcher.stream.as_mut().map(|stream| stream.receive(changes, revision, now_ms)));
        Ok(())
    }

    async fn open(&mut self) -> Result<(), Error> {
        let place = |watcher: &mut Watcher| (watcher.shard, watcher.stream.as_ref().map(Stream::revision));
        let Some((shard, revision)) = self.with(place) else { return Ok(()) };
        let watched = Watched::prefix(Bytes::new()).in_shard(shard);
        let watched = match revision {
            Some(revision) => watched.after(revision),
            None => watched,
        };
        let watch = self.node.watch(BUCKET, watched).await?;
        let stream = Stream::new(shard, watch.revision(), self.journal.now_ms());
        self.with(|watcher| _ = watcher.stream.get_or_insert(stream));
        self.watch = Some(watch);
        Ok(())
    }
}
