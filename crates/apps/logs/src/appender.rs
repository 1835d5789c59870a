//! Joins the concurrent appends to a log. One batch of each log is on its way, and the appends that arrive form the next.
//!
//! A batch costs one request and one signature. The reply has the right edge of the tree before it, and this node knows the
//! entries, so it computes all proofs itself.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_logstore::tlog::{Extension, Frontier, Hash, InclusionProof, SignedCheckpoint};
use slipring_logstore::{Answer, Era, Reply, Request};
use slipring_model::{Error, ErrorKind, planted};
use slipring_tasks::Boxed;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use crate::limits::{BATCH_BYTES_MAX, BATCH_ENTRIES_MAX, WAIT_MAX, WAITING_BYTES_MAX};
use crate::store::{Store, wrong_answer};

/// The memory of a waiting append besides its entries.
const OVERHEAD_BYTES: usize = 512;

pub(crate) struct Appender {
    store: Arc<Store>,
    /// A log has a queue exactly while a task sends its batches.
    queues: Mutex<BTreeMap<String, VecDeque<Waiting>>>,
    memory: Arc<Semaphore>,
}

/// The entries of one client, which stay together.
pub(crate) struct Entries {
    pub(crate) bundle: Vec<u8>,
    pub(crate) leaves: Vec<Hash>,
}

struct Waiting {
    entries: Entries,
    since: Instant,
    client: oneshot::Sender<Result<(Arc<Committed>, Range<u64>), Error>>,
    _memory: OwnedSemaphorePermit,
}

/// The tree that ends with a batch.
struct Committed {
    extension: Extension,
    checkpoint: SignedCheckpoint,
}

impl Appender {
    pub(crate) fn new(store: Arc<Store>) -> Arc<Self> {
        Arc::new(Self {
            store,
            queues: Mutex::default(),
            memory: Arc::new(Semaphore::new(WAITING_BYTES_MAX)),
        })
    }

    /// The entries must fit into one batch.
    pub(crate) fn append<'a>(
        self: &'a Arc<Self>,
        log: &'a str,
        entries: Entries,
    ) -> Boxed<'a, Result<Vec<InclusionProof>, Error>> {
        Boxed::new(async move {
            let bytes = entries.bundle.len() + entries.leaves.len() * size_of::<Hash>() + OVERHEAD_BYTES;
            let memory =
                Arc::clone(&self.memory).try_acquire_many_owned(bytes as u32).map_err(|_| overloaded())?;
            let (client, answer) = oneshot::channel();
            self.enqueue(log, Waiting { entries, since: Instant::now(), client, _memory: memory });
            let stopped =
                |_| Error::new(ErrorKind::OutcomeUnknown, "the node stopped before the append was answered");
            let (committed, indices) = answer.await.map_err(stopped)??;
            let prove = |index| {
                Some(InclusionProof::new(
                    index,
                    committed.extension.prove(index)?,
                    committed.checkpoint.clone(),
                ))
            };
            indices.map(prove).collect::<Option<_>>().ok_or_else(wrong_answer)
        })
    }

    fn enqueue(self: &Arc<Self>, log: &str, waiting: Waiting) {
        let mut queues = self.queues.lock();
        if let Some(queue) = queues.get_mut(log) {
            return queue.push_back(waiting);
        }
        queues.insert(log.to_owned(), [waiting].into());
        drop(queues);
        let (appender, log) = (Arc::clone(self), log.to_owned());
        self.store.node.spawn("appends to a log", async move {
            while let Some(batch) = appender.next_batch(&log) {
                appender.send(&log, batch).await;
            }
        });
    }

    /// Removes the queue if it has nothing to send.
    fn next_batch(&self, log: &str) -> Option<Vec<Waiting>> {
        let (mut queues, now) = (self.queues.lock(), Instant::now());
        let (queue, mut batch, mut count, mut bytes) = (queues.get_mut(log)?, Vec::new(), 0, 0);
        while let Some(waiting) = queue.pop_front() {
            if waiting.client.is_closed() || now - waiting.since > WAIT_MAX {
                let late = "the append has waited too long for earlier ones; nothing was done: see `slipring status`";
                drop(waiting.client.send(Err(Error::unavailable(late))));
                continue;
            }
            (count, bytes) = (count + waiting.entries.leaves.len(), bytes + waiting.entries.bundle.len());
            if !batch.is_empty() && (count > BATCH_ENTRIES_MAX || bytes > BATCH_BYTES_MAX) {
                queue.push_front(waiting);
                break;
            }
            batch.push(waiting);
        }
        if batch.is_empty() {
            queues.remove(log);
            return None;
        }
        Some(batch)
    }

    async fn send(&self, log: &str, batch: Vec<Waiting>) {
        let parts: Vec<&[u8]> = batch.iter().map(|waiting| waiting.entries.bundle.as_slice()).collect();
        let request = Request::Append { log: log.to_owned(), bundle: parts.concat().into(), note: None };
        // Planted bug: a checkpoint of an audit log is signed before its entries are committed.
        if planted("SignBeforeCommit") {
            // An empty append tells the tree that the batch will probably extend.
            let empty = Request::Append { log: log.to_owned(), bundle: Bytes::new(), note: None };
            self.answer(log, batch, self.commit(empty).await);
            return drop(self.commit(request).await);
        }
        self.answer(log, batch, self.commit(request).await);
    }

    /// Returns the tree before the append.
    async fn commit(&self, append: Request) -> Result<(Frontier, Era), Error> {
        match self.store.call(append).await {
            Ok(Reply { answer: Answer::Appended(head), era, .. }) => {
                head.tree().zip(era).ok_or_else(wrong_answer)
            }
            Ok(_) => Err(wrong_answer()),
            Err(error) if error.kind == ErrorKind::OutcomeUnknown => Err(unknown()),
            Err(error) => Err(error),
        }
    }

    fn answer(&self, log: &str, batch: Vec<Waiting>, before: Result<(Frontier, Era), Error>) {
        let mut next = before.as_ref().map_or(0, |(tree, _)| tree.size());
        let committed = before.and_then(|(tree, era)| {
            let extension =
                Extension::new(tree, batch.iter().flat_map(|waiting| waiting.entries.leaves.iter().copied()));
            let (size, root) = (extension.tree().size(), extension.tree().root());
            let checkpoint = self.store.signer(log, era).map_err(|_| unknown())?.sign(size, root);
            self.store.metrics.appended.inc_by(size - next);
            self.store.metrics.signed.inc();
            Ok(Arc::new(Committed { extension, checkpoint }))
        });
        for Waiting { entries, client, .. } in batch {
            let indices = next..next + entries.leaves.len() as u64;
            next = indices.end;
            // A client that is gone needs no answer.
            drop(client.send(committed.clone().map(|committed| (committed, indices))));
        }
    }
}

fn overloaded() -> Error {
    Error::new(ErrorKind::Overloaded, "too many appends wait on this node; nothing was done: try again later")
}

fn unknown() -> Error {
    let message = "the append was not confirmed in time; it may have happened, so a second attempt may add the entry twice";
    Error::new(ErrorKind::OutcomeUnknown, message)
}
