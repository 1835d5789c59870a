//! The handles for locks and queues, in their own buckets or in a strong bucket of the program.

use bytes::Bytes;
use slipring_apps::lock::{Lock, Locks};
use slipring_apps::queue::{Queue, Queues};
use slipring_model::Error;

use crate::{Bucket, Node};

impl Node {
    /// The lock with this name in the bucket `locks`. Creates that bucket if it is missing.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use slipring::prelude::*;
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
    pub async fn lock(&self, name: impl Into<Bytes>) -> Result<Lock, Error> {
        Ok(Lock::new(self, self.own_bucket::<Locks>().await?, name.into()))
    }

    /// The queue with this name in the bucket `queues`. Creates that bucket if it is missing.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use slipring::NewMessage;
    /// use slipring::prelude::*;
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
    pub async fn queue(&self, name: impl Into<Bytes>) -> Result<Queue, Error> {
        Ok(Queue::new(self, self.own_bucket::<Queues>().await?, name.into()))
    }
}

impl Bucket {
    /// The lock on a key of this bucket, which must be strong. See [`Node::lock`]. The options of [`Bucket::with`] do not apply.
    #[must_use]
    pub fn lock(&self, name: impl Into<Bytes>) -> Lock {
        Lock::new(&self.node, self.id, name.into())
    }

    /// The queue on a key of this bucket, which must be strong. See [`Node::queue`]. The options of [`Bucket::with`] do not apply.
    #[must_use]
    pub fn queue(&self, name: impl Into<Bytes>) -> Queue {
        Queue::new(&self.node, self.id, name.into())
    }
}
