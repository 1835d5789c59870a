//! Writes the RDB file of `SYNC`, in a thread of its own. The strong buckets come from one snapshot, and so have one moment. A quorum
//! bucket has no moments, and is read key by key.

use std::io::{self, Empty, Write};
use std::time::{Duration, Instant};

use bytes::Bytes;
use slipring_formats::rdb::FileWriter;
use slipring_model::{Backoff, BucketId, Cursor, Error, ErrorKind, Position, limits, record_name};
use slipring_node::{CallOptions, Internals, Node, Region};
use slipring_security::Secret;
use slipring_snapshot::{Feed, Marks, ShardedBucket, Shards, Snapshot, SnapshotStep};
use slipring_tasks::join_all;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use crate::executor;
use crate::executor::batch::{Batch, CallKind};
use crate::executor::local::values;
use crate::executor::message::{Step, Task};
use crate::executor::replies::Response;
use crate::reply::error_text;
use crate::session::replication::FilePart;

/// The keys of a quorum bucket that are read side by side. Each may be as large as a reply.
const PARALLEL_KEYS: usize = 4;
/// The bytes that are collected before they are sent. A failure within the first part can still be an error reply.
const PART_BYTES: usize = 64 * 1024;
/// A snapshot begins this often if its buckets split, or their writers outrun it.
const ATTEMPTS: usize = 3;
/// A question for a shard is repeated for this long, which outlasts an election.
const PATIENCE: Duration = Duration::from_secs(15);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// Each snapshot needs room for all data, so a process takes one at a time.
static TURNS: Semaphore = Semaphore::const_new(1);

/// The node, as the thread sees it. Its work ends once the connection has gone.
#[derive(Clone)]
struct Link {
    node: Node,
    runtime: Handle,
    parts: Sender<FilePart>,
}

/// The bytes of the file that have not gone to the connection yet.
struct Output {
    parts: Sender<FilePart>,
    bytes: Vec<u8>,
}

type File = FileWriter<Output, Empty>;

/// Why a file is incomplete.
struct Failure(Error);

pub(super) async fn turn() -> SemaphorePermit<'static> {
    TURNS.acquire().await.expect("nobody closes the semaphore")
}

/// Begins to write a file with these libraries, and with these buckets under their database numbers.
pub(super) fn begin(
    turn: SemaphorePermit<'static>,
    node: Node,
    libraries: Vec<Bytes>,
    buckets: Vec<(BucketId, u32)>,
) -> Result<Receiver<FilePart>, String> {
    let (parts, receiver) = mpsc::channel(2);
    let link = Link { node, runtime: Handle::current(), parts };
    let write = move || {
        let last = match link.write(&libraries, &buckets) {
            Ok(()) => FilePart::End,
            Err(Failure(error)) => {
                FilePart::Failure(format!("{} (try `slipring export`)", error_text(&error)))
            }
        };
        drop(turn);
        drop(link.parts.blocking_send(last));
    };
    let thread = std::thread::Builder::new().name("snapshot".to_owned()).spawn(write);
    thread.map(|_| receiver).map_err(|error| format!("ERR cannot start a thread for the snapshot: {error}"))
}

impl Link {
    fn write(&self, libraries: &[Bytes], buckets: &[(BucketId, u32)]) -> Result<(), Failure> {
        let mut file = FileWriter::new(Output { parts: self.parts.clone(), bytes: Vec::new() }, io::empty());
        for code in libraries {
            file.library(code)?;
        }
        let is_strong = |bucket: &BucketId| self.node.shard_count(*bucket).is_some();
        let strong: Vec<BucketId> = buckets.iter().map(|(bucket, _)| *bucket).filter(is_strong).collect();
        let snapshot = self.snapshot(&strong)?;
        let now_ms = self.node.wall_ms();
        for &(bucket, database) in buckets {
            let written = match strong.contains(&bucket) {
                true => write_strong(&mut file, &snapshot, bucket, database, now_ms),
                false => self.write_quorum(&mut file, bucket, database),
            };
            written
                .map_err(|Failure(error)| Error::new(error.kind, format!("database {database}: {error}")))?;
        }
        Ok(file.finish()?.flush()?)
    }

    fn snapshot(&self, buckets: &[BucketId]) -> Result<Snapshot, Error> {
        let take = || {
            let sharded =
                |id: &BucketId| ShardedBucket { id: *id, shards: self.node.shard_count(*id).unwrap_or(0) };
            let buckets: Vec<ShardedBucket> = buckets.iter().map(sharded).collect();
            let is_encrypted = Internals::of(&self.node).has_disk_key();
            let secret = is_encrypted.then(|| Secret::random().expect("the system has random numbers"));
            let mut snapshot = Snapshot::new(secret);
            Feed::new(Box::new(self.clone()), &buckets, &Marks::new())?.fill(&mut snapshot, &mut |_| {})?;
            Ok::<_, Error>(snapshot)
        };
        for _ in 1..ATTEMPTS {
            match take() {
                Err(error) if error.kind == ErrorKind::Conflict => std::thread::sleep(Duration::from_secs(1)),
                taken => return taken,
            }
        }
        take()
    }

    fn write_quorum(&self, file: &mut File, bucket: BucketId, database: u32) -> Result<(), Failure> {
        let mut next = Some(Cursor::START);
        while let Some(cursor) = next {
            let page = self.run(async move |node| {
                Internals::of(&node)
                    .scan_quorum(bucket, &Region::whole(), cursor, limits::PAGE_RECORDS_MAX)
                    .await
            })?;
            next = Some(page.cursor).filter(|next| !next.is_start());
            for keys in page.keys.chunks(PARALLEL_KEYS) {
                let asked = keys.to_vec();
                let dumps = self.run(async move |node| {
                    let dumps: Vec<_> = asked.iter().map(|key| dump(&node, bucket, key)).collect();
                    Ok(join_all(dumps).await)
                })?;
                for (key, dumped) in keys.iter().zip(dumps) {
                    if let Some((payload, expires_at)) = dumped? {
                        file.dumped(database, key, expires_at, &payload)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Runs work on the node's runtime, and waits for it.
    fn run<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        work: impl FnOnce(Node) -> F,
    ) -> Result<T, Error> {
        if self.parts.is_closed() {
            return Err(gone());
        }
        let (done, answer) = oneshot::channel();
        let work = work(self.node.clone());
        self.runtime.spawn(async move { done.send(work.await).is_ok() });
        answer.blocking_recv().map_err(|_| gone())?
    }
}

impl Shards for Link {
    fn ask(&mut self, bucket: ShardedBucket, step: SnapshotStep) -> Result<Bytes, Error> {
        let began = Instant::now();
        let mut backoff = BACKOFF;
        loop {
            match self.run(async move |node| Internals::of(&node).snapshot_step(bucket, step).await) {
                Err(Error {
                    kind: ErrorKind::Unavailable | ErrorKind::Overloaded | ErrorKind::OutcomeUnknown,
                    ..
                }) if began.elapsed() < PATIENCE => {
                    std::thread::sleep(backoff.next_delay());
                }
                answer => return answer,
            }
        }
    }
}

fn write_strong(
    file: &mut File,
    snapshot: &Snapshot,
    bucket: BucketId,
    database: u32,
    now_ms: u64,
) -> Result<(), Failure> {
    let view = snapshot.view();
    let mut next = Some(Position(0));
    while let Some(from) = next {
        let page = view.page(bucket, from)?;
        for header in
            page.records.iter().filter(|record| record_name::is_key(&record.name) && record.is_live(now_ms))
        {
            if view.belongs_to_service(bucket, header, now_ms)? {
                return Err(Error::new(
                    ErrorKind::Invalid,
                    "a key is a queue, or has other data of a service",
                )
                .into());
            }
            file.key(view.pieces(bucket, header, database, now_ms).map(|piece| piece.map_err(Failure)))?;
        }
        next = page.next;
    }
    Ok(())
}

/// The payload of a key, and its expiry. `None` if the key is gone.
async fn dump(node: &Node, bucket: BucketId, key: &Bytes) -> Result<Option<(Bytes, Option<u64>)>, Error> {
    Internals::of(node).check_collections(bucket).map_err(|problem| {
        Error::new(ErrorKind::Invalid, format!("the bucket cannot be dumped, because {problem}"))
    })?;
    // One transaction reads both, or the file could pair the value of one write with the expiry of another.
    let batch = Batch::of(CallKind::of(Task::Transfer(Step::Read), true), std::slice::from_ref(key));
    let response =
        Response::only(executor::call(node, bucket, key.clone(), batch, CallOptions::default()).await)?;
    let mut values = values(&response.reply).map_err(|text| Error::new(ErrorKind::Invalid, text))?;
    Ok(values.pop().flatten().map(|payload| (payload, response.lookups.expires_at)))
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.get(..PART_BYTES).unwrap_or(bytes);
        self.bytes.extend_from_slice(taken);
        if self.bytes.len() >= PART_BYTES {
            self.flush()?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let part = FilePart::Bytes(std::mem::take(&mut self.bytes));
        self.parts.blocking_send(part).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self(Error::new(ErrorKind::Internal, error.to_string()))
    }
}

fn gone() -> Error {
    Error::new(ErrorKind::Internal, "the connection has closed")
}
