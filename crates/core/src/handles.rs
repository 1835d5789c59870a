//! The handles for locks, queues and rate limits, in their own buckets or in a bucket of the program, and for unique names, audit logs and blobs.

use std::time::Duration;

#[cfg(feature = "blobs")]
use slipring_apps::blobs::{BlobBucket, Blobs};
#[cfg(feature = "federation")]
use slipring_apps::federation::{Federation, federation_of};
use slipring_apps::limiter::{Limiter, RateLimiter, limiter_at};
use slipring_apps::lock::{Lock, Locks, lock_at};
#[cfg(feature = "logs")]
use slipring_apps::logs::{Log, Logs};
#[cfg(feature = "federation")]
use slipring_apps::names::Names;
use slipring_apps::queue::{Queue, Queues, queue_at};
use slipring_model::Error;
use slipring_service::IntoBytes;

use crate::{Bucket, Node};

impl Node {
    /// The lock with this name in the bucket `locks`. Creates that bucket if it is missing.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use slipring_core::prelude::*;
    ///
    /// # async fn example(folder: &std::path::Path) -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder(folder).start().await?;
    /// let (ttl, wait) = (Duration::from_secs(60), Duration::from_secs(30));
    /// let lock = node.lock("backup").await?.holder("worker 1");
    /// let token = lock.acquire(ttl, wait).await?;
    /// let second = lock.acquire(ttl, Duration::ZERO).await;
    /// assert_eq!(second.map_err(|error| error.kind), Err(ErrorKind::Conflict));
    /// lock.renew(token, ttl).await?;
    /// lock.release(token).await?;
    /// assert!(lock.acquire(ttl, wait).await? > token);
    /// # node.shutdown().await?;
    /// # Ok(())
    /// # }
    /// # let folder = tempfile::tempdir().unwrap();
    /// # tokio::runtime::Runtime::new().unwrap().block_on(example(folder.path())).unwrap();
    /// ```
    ///
    /// # Errors
    /// `Unavailable`: the bucket is missing, and the layout group has no majority.
    pub async fn lock(&self, name: impl IntoBytes) -> Result<Lock, Error> {
        Ok(lock_at(self.member(), self.member().own_bucket::<Locks>().await?, name.into_bytes()))
    }

    /// The queue with this name in the bucket `queues`. Creates that bucket if it is missing.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use slipring_core::NewMessage;
    /// use slipring_core::prelude::*;
    ///
    /// # async fn example(folder: &std::path::Path) -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder(folder).start().await?;
    /// let mails = node.queue("mails").await?;
    /// mails.send([NewMessage::new("welcome ada").delay(Duration::from_millis(50))]).await?;
    ///
    /// let (lease, wait) = (Duration::from_secs(60), Duration::from_secs(30));
    /// for message in mails.receive(10, lease, wait).await? {
    ///     assert_eq!(message.body, "welcome ada");
    ///     mails.acknowledge([message.receipt]).await?;
    /// }
    /// assert_eq!(mails.stats().await?.acknowledged, 1);
    /// # node.shutdown().await?;
    /// # Ok(())
    /// # }
    /// # let folder = tempfile::tempdir().unwrap();
    /// # tokio::runtime::Runtime::new().unwrap().block_on(example(folder.path())).unwrap();
    /// ```
    ///
    /// # Errors
    /// `Unavailable`: the bucket is missing, and the layout group has no majority.
    pub async fn queue(&self, name: impl IntoBytes) -> Result<Queue, Error> {
        Ok(queue_at(self.member(), self.member().own_bucket::<Queues>().await?, name.into_bytes()))
    }

    /// A limit of `count` requests in each `period`, for any number of keys in the bucket `limits`. Creates that bucket if it is missing.
    ///
    /// # Errors
    /// `Unavailable`: the bucket is missing, and the layout group has no majority.
    pub async fn limiter(&self, count: u64, period: Duration) -> Result<RateLimiter, Error> {
        Ok(limiter_at(self.member(), self.member().own_bucket::<Limiter>().await?, count, period))
    }

    /// The names that are unique over all clusters of this node's federation. They also work in a single cluster.
    ///
    /// ```
    /// use slipring_core::Nearest;
    /// use slipring_core::names::{Put, Reading};
    /// use slipring_core::prelude::*;
    ///
    /// # async fn example(folder: &std::path::Path) -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder(folder).set("region", "eu-west").serve_http("127.0.0.1:0".parse()?).start().await?;
    /// let names = node.names()?;
    /// assert_eq!(names.put("ada", "user 1").await?, Put::Won);
    /// assert!(matches!(names.put("ada", "user 2").await?, Put::Stored(owner) if owner.value == "user 1"));
    /// assert_eq!(names.get("grace", Reading::Verified).await?, None);
    ///
    /// // A program without a node gives the address of each region.
    /// # let (here, away) = (node.http_address().unwrap().to_string(), std::net::TcpListener::bind("127.0.0.1:0")?);
    /// # let silent = away.local_addr()?.to_string();
    /// let client = Nearest::new([&silent, &here])?;
    /// assert_eq!(client.put("grace", "user 3").await?, Put::Won);
    /// assert!(matches!(client.put("ada", "user 4").await?, Put::Stored(owner) if owner.region == "eu-west"));
    /// assert_eq!(client.get("grace", Reading::Local).await?.map(|owner| owner.value), Some("user 3".into()));
    /// assert_eq!(client.get("edsger", Reading::Verified).await?, None);
    /// assert_eq!(client.current(), Some(here.as_str()));
    /// # node.shutdown().await?;
    /// # Ok(())
    /// # }
    /// # let folder = tempfile::tempdir().unwrap();
    /// # tokio::runtime::Runtime::new().unwrap().block_on(example(folder.path())).unwrap();
    /// ```
    ///
    /// # Errors
    /// `Unavailable`: the node has stopped.
    #[cfg(feature = "federation")]
    pub fn names(&self) -> Result<Names, Error> {
        Ok(self.federation()?.names())
    }

    /// The audit log with this name. The first append creates it.
    ///
    /// ```
    /// use slipring_core::logs::InclusionProof;
    /// use slipring_core::prelude::*;
    ///
    /// # async fn example(folder: &std::path::Path) -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder(folder).start().await?;
    /// let log = node.log("payments")?;
    /// let receipt = log.append("ada pays 5").await?.to_string();
    /// let key = log.status().await?.ok_or("no log")?.key;
    ///
    /// // The text of a proof and the key are enough, without a node.
    /// let proof: InclusionProof = receipt.parse()?;
    /// let first = proof.verify(&key, b"ada pays 5")?;
    /// assert!(proof.verify(&key, b"ada pays 50").is_err());
    ///
    /// log.append("grace pays 7").await?;
    /// let grown = log.prove_consistency(first.size).await?.ok_or("no log")?;
    /// assert_eq!(grown.verify(&key, first)?.size, 2);
    /// assert_eq!(log.get(1).await?, Some("grace pays 7".into()));
    /// # node.shutdown().await?;
    /// # Ok(())
    /// # }
    /// # let folder = tempfile::tempdir().unwrap();
    /// # tokio::runtime::Runtime::new().unwrap().block_on(example(folder.path())).unwrap();
    /// ```
    ///
    /// # Errors
    /// `Unavailable`: the node has stopped.
    #[cfg(feature = "logs")]
    pub fn log(&self, name: &str) -> Result<Log, Error> {
        Ok(Logs::of(self.member())?.log(name))
    }

    /// The bucket of blobs with this name. Creates it if it is missing.
    ///
    /// ```
    /// use slipring_core::blobs::{Attributes, Condition};
    /// use slipring_core::prelude::*;
    ///
    /// # async fn example(folder: &std::path::Path) -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder(folder).start().await?;
    /// let films = node.blobs("films").await?;
    /// let mut upload = films.writer("2026/trailer")?;
    /// for part in 0..3 {
    ///     upload.write(vec![part; 100_000].into()).await?;
    /// }
    /// assert_eq!(upload.finish(Attributes::default(), Condition::Absent).await?.bytes, 300_000);
    ///
    /// let blob = films.open("2026/trailer").await?.ok_or("no blob")?;
    /// assert_eq!(blob.read(99_999..100_001).next().await?.as_deref(), Some(&[0, 1][..]));
    ///
    /// films.put("2026/title", "Slipring").await?;
    /// assert_eq!(films.get("2026/title").await?.as_deref(), Some(&b"Slipring"[..]));
    /// assert_eq!(films.list(b"2026/", b"", 10).await?.blobs.len(), 2);
    /// # node.shutdown().await?;
    /// # Ok(())
    /// # }
    /// # let folder = tempfile::tempdir().unwrap();
    /// # tokio::runtime::Runtime::new().unwrap().block_on(example(folder.path())).unwrap();
    /// ```
    ///
    /// # Errors
    /// `Conflict`: a bucket with other data has the name. `Unavailable`: the bucket is missing, and the layout group has no majority.
    #[cfg(feature = "blobs")]
    pub async fn blobs(&self, bucket: &str) -> Result<BlobBucket, Error> {
        Ok(Blobs::of(self.member())?.create_bucket(bucket).await?)
    }

    /// The federation of this node's cluster: invite other clusters, join them, and see their state.
    ///
    /// # Errors
    /// `Unavailable`: the node has stopped.
    #[cfg(feature = "federation")]
    pub fn federation(&self) -> Result<std::sync::Arc<Federation>, Error> {
        federation_of(self.member())
    }
}

impl Bucket {
    /// The lock on a key of this bucket, which must be strong. See [`Node::lock`]. The options of [`Bucket::with`] do not apply.
    #[must_use]
    pub fn lock(&self, name: impl IntoBytes) -> Lock {
        lock_at(&self.node, self.id, name.into_bytes())
    }

    /// A rate limit in this bucket, which must belong to the service `limiter`. See [`Node::limiter`]. The options of [`Bucket::with`]
    /// do not apply.
    #[must_use]
    pub fn limiter(&self, count: u64, period: Duration) -> RateLimiter {
        limiter_at(&self.node, self.id, count, period)
    }

    /// The queue on a key of this bucket, which must be strong. See [`Node::queue`]. The options of [`Bucket::with`] do not apply.
    #[must_use]
    pub fn queue(&self, name: impl IntoBytes) -> Queue {
        queue_at(&self.node, self.id, name.into_bytes())
    }
}
