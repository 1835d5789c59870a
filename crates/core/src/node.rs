//! A running node of this process.

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;

use slipring_model::{BucketName, BucketPolicy, Error, ErrorKind};
use slipring_ring::Command;
use slipring_service::Service;
use slipring_storage::DataDir;
use tokio::sync::watch;

use crate::{Bucket, Builder};

/// A running node. Clones refer to the same node.
///
/// It dereferences to the node of `slipring-node`, which has methods for operators, such as `status` and `change`.
#[derive(Clone)]
pub struct Node(pub(crate) Arc<Process>);

/// The node with the ports and the folder that belong to it.
pub(crate) struct Process {
    pub(crate) node: slipring_node::Node,
    pub(crate) stopping: watch::Sender<bool>,
    pub(crate) redis: Option<SocketAddr>,
    pub(crate) http: Option<SocketAddr>,
    /// Locked until the node ends.
    pub(crate) _folder: DataDir,
}

impl Deref for Node {
    type Target = slipring_node::Node;

    fn deref(&self) -> &slipring_node::Node {
        &self.0.node
    }
}

impl Node {
    /// Creates a builder for a node that keeps its data in `folder`. A new folder is created.
    #[must_use]
    pub fn builder(folder: impl Into<PathBuf>) -> Builder {
        Builder::new(folder.into())
    }

    /// The bucket with this name. A new cluster has `default`, on disk, and `cache`, in memory.
    ///
    /// # Errors
    /// `Invalid`: there is no such bucket.
    pub fn bucket(&self, name: &str) -> Result<Bucket, Error> {
        let id = self.bucket_named(name).ok_or_else(|| {
            let message = format!("there is no bucket \"{name}\"; create it with create_bucket, or use bucket_of if it is a service's own");
            Error::new(ErrorKind::Invalid, message)
        })?;
        Ok(Bucket::new(self.0.node.clone(), id))
    }

    /// The own bucket of a service, which [`Service::BUCKET`] names. Creates it if it is missing.
    ///
    /// # Errors
    /// - `Invalid`: the service has no bucket of its own, or this node does not run the service.
    /// - `Unavailable`: the bucket is missing, and the layout group has no majority.
    pub async fn bucket_of<S: Service>(&self, _service: &S) -> Result<Bucket, Error> {
        Ok(Bucket::new(self.0.node.clone(), self.own_bucket::<S>().await?))
    }

    /// Creates a bucket for the service that `policy` names.
    ///
    /// # Errors
    /// - `Invalid`: the name or the policy is invalid, or this node does not run the service.
    /// - `Conflict`: the name is taken.
    /// - `Unavailable`: the layout group has no majority.
    pub async fn create_bucket(&self, name: &str, policy: BucketPolicy) -> Result<Bucket, Error> {
        let invalid = |error: String| Error::new(ErrorKind::Invalid, error);
        let name: BucketName = name.parse().map_err(|error| invalid(format!("{error}")))?;
        self.propose(Command::CreateBucket { name: name.clone(), policy }).await?;
        self.bucket(&name.to_string())
    }

    /// The address of the Redis port, if the node has one.
    #[must_use]
    pub fn redis_address(&self) -> Option<SocketAddr> {
        self.0.redis
    }

    /// The address of the HTTP port, if the node has one.
    #[must_use]
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.0.http
    }

    /// Finishes the requests of clients, and stops the node. It stays a member of its cluster.
    ///
    /// # Errors
    /// Writes that could not reach the disk.
    pub async fn shutdown(self) -> Result<(), Error> {
        self.0.stopping.send_replace(true);
        self.0.node.shutdown().await
    }
}
