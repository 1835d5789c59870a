//! Delays the deletion of a strong bucket until its log is archived, because the deletion removes that log. So does a conversion.
//!
//! Invariant: the target has every write that was acknowledged before the request to delete, or the node logs a warning. A broken
//! target never prevents a deletion, which may be the only way to free a full disk.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind};
use slipring_node::{Application, Internals, Node};
use slipring_service::RedisReply;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::archiver::{Archiver, archived_buckets, is_set_aside};

/// The name under which peers reach this application. It has no buckets.
const SERVICE: &str = "log archive";
/// The longest wait for the archiver. It outlasts the archiver's backoff, and ends before the timeout of the command line.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(20);
const BACKOFF: Duration = Duration::from_millis(200);

type Answer<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

/// The deletions that wait for the archiver of this node.
pub(super) struct Deletions {
    node: Node,
    pending: Mutex<Vec<PendingDeletion>>,
}

struct PendingDeletion {
    bucket: BucketId,
    asked_at: Instant,
    archived: oneshot::Sender<()>,
}

impl Deletions {
    pub(super) fn register(node: &Node) -> Arc<Self> {
        let deletions = Arc::new(Self { node: node.clone(), pending: Mutex::default() });
        Internals::of(node).add_application(&deletions);
        deletions
    }

    /// Stores the logs that deletions wait for, if the archiver has read them.
    pub(super) fn flush(&self, archiver: &mut Archiver<'_>) -> Result<(), crate::error::Error> {
        let layout = self.node.layout();
        let is_read = |PendingDeletion { bucket, asked_at, .. }: &mut PendingDeletion| {
            archiver.has_read(&layout, *bucket, *asked_at)
                || is_set_aside(&layout, *bucket) && !archiver.has(*bucket)
        };
        let ready: Vec<_> = self.pending().extract_if(.., is_read).collect();
        if !ready.is_empty() {
            archiver.commit()?;
        }
        for deletion in ready {
            let _ = deletion.archived.send(());
        }
        Ok(())
    }

    /// Also drops the deletions that have timed out.
    fn pending(&self) -> MutexGuard<'_, Vec<PendingDeletion>> {
        let mut pending = self.pending.lock().expect("no holder of the lock panics");
        pending.retain(|deletion| !deletion.archived.is_closed());
        pending
    }

    fn is_archived(&self, bucket: BucketId) -> bool {
        let layout = self.node.layout();
        let archived = archived_buckets(&layout);
        // Without any such bucket, no archiver runs that could answer.
        layout.backups().schedule.is_some()
            && (archived.contains_key(&bucket) || !archived.is_empty() && is_set_aside(&layout, bucket))
    }

    async fn wait_for_archive(&self, bucket: BucketId) {
        while self.is_archived(bucket) {
            if let Some(leader) = self.node.layout_group().leader {
                let question = Bytes::copy_from_slice(&bucket.0.to_be_bytes());
                let asked = Internals::of(&self.node).ask_application(
                    (leader, SERVICE),
                    (question, Bytes::new()),
                    FLUSH_TIMEOUT,
                );
                if asked.await.is_ok() {
                    return;
                }
            }
            sleep(BACKOFF).await;
        }
    }
}

impl Application for Deletions {
    fn service(&self) -> &'static str {
        SERVICE
    }

    fn redis(self: Arc<Self>, _command: &str, _arguments: &[Bytes]) -> Answer<RedisReply> {
        Box::pin(async { Err(Error::new(ErrorKind::Invalid, "the log archive has no Redis commands")) })
    }

    fn answer(self: Arc<Self>, question: Bytes, _data: Bytes) -> Answer<Bytes> {
        Box::pin(async move {
            let number = <[u8; 4]>::try_from(&*question)
                .map_err(|_| Error::new(ErrorKind::Invalid, "the question names no bucket"))?;
            let bucket = BucketId(u32::from_be_bytes(number));
            let (archived, done) = oneshot::channel();
            self.pending().push(PendingDeletion { bucket, asked_at: Instant::now(), archived });
            match timeout(FLUSH_TIMEOUT, done).await {
                Ok(Ok(())) => Ok(Bytes::new()),
                _ => Err(Error::unavailable("the last writes to the bucket are not archived yet")),
            }
        })
    }

    fn prepare_conversion(self: Arc<Self>, bucket: BucketId) -> Answer<()> {
        self.prepare_deletion(bucket)
    }

    fn prepare_deletion(self: Arc<Self>, bucket: BucketId) -> Answer<()> {
        Box::pin(async move {
            if timeout(FLUSH_TIMEOUT, self.wait_for_archive(bucket)).await.is_err() {
                tracing::warn!(
                    bucket = bucket.0,
                    "deleting or converting a bucket whose last writes may not be archived; check the target of the backup schedule"
                );
            }
            Ok(())
        })
    }
}
