//! A running node of this process.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use slipring_model::{BucketName, BucketPolicy, Error, ErrorKind};
use slipring_node::Internals;
use slipring_ring::{Addresses, Command};
use slipring_service::Service;
use tokio::sync::watch;

use crate::bucket::Bucket;
use crate::lifecycle::Lifecycle;

/// The interval between two looks at a cluster that is not whole yet.
const WHOLENESS_INTERVAL: Duration = Duration::from_millis(100);

/// A running node. Clones refer to the same node.
///
/// Get a [`bucket`](Self::bucket) from it, and end it with [`shutdown`](Self::shutdown). If the program drops the node and all its
/// buckets without that call, the node logs a warning, and runs until the program ends. It loses no acknowledged write.
#[derive(Clone)]
pub struct Node(Arc<Process>);

/// The node with the ports and the folder that belong to it.
struct Process {
    /// Its clones keep `lifecycle` alive.
    node: slipring_node::Node,
    lifecycle: Arc<Lifecycle>,
    redis: Option<SocketAddr>,
    http: Option<SocketAddr>,
}

/// The argument of `SELECT` for a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseNumber(pub u32);

impl Node {
    pub(crate) fn new(lifecycle: Lifecycle, redis: Option<SocketAddr>, http: Option<SocketAddr>) -> Self {
        let lifecycle = Arc::new(lifecycle);
        let node = Internals::of(&lifecycle.node).owned_by(Arc::clone(&lifecycle) as _);
        Self(Arc::new(Process { node, lifecycle, redis, http }))
    }

    /// The member of the cluster that this handle runs.
    pub(crate) fn member(&self) -> &slipring_node::Node {
        &self.0.node
    }

    pub(crate) fn kill(&self) {
        self.0.lifecycle.kill();
    }

    /// The bucket with this name. A new cluster has `default`, on disk, and `cache`, in memory.
    ///
    /// # Errors
    /// `Invalid`: there is no such bucket.
    pub fn bucket(&self, name: &str) -> Result<Bucket, Error> {
        let id = self.0.node.bucket_named(name).ok_or_else(|| {
            let message = format!("there is no bucket \"{name}\"; create it with create_bucket, or use bucket_of if it is a service's own");
            Error::new(ErrorKind::Invalid, message)
        })?;
        Ok(Bucket::new(self.0.node.clone(), id))
    }

    /// The number by which Redis clients select the bucket with this name, if there is one.
    #[must_use]
    pub fn bucket_named(&self, name: &str) -> Option<DatabaseNumber> {
        let layout = self.0.node.layout();
        layout.bucket_named(name).map(|(id, _)| DatabaseNumber(layout.databases().number_of(id)))
    }

    /// The own bucket of a service, which [`Service::BUCKET`] names. Creates it if it is missing.
    ///
    /// # Errors
    /// - `Invalid`: the service has no bucket of its own, or this node does not run the service.
    /// - `Unavailable`: the bucket is missing, and the layout group has no majority.
    pub async fn bucket_of<S: Service>(&self, _service: &S) -> Result<Bucket, Error> {
        Ok(Bucket::new(self.0.node.clone(), self.0.node.own_bucket::<S>().await?))
    }

    /// Creates a bucket for the service that `policy` names, or returns the bucket that has this name and policy. A quorum bucket
    /// that exists with [`Durability::Buffered`](crate::policy::Durability::Buffered) also counts, and stays buffered.
    ///
    /// # Errors
    /// - `Invalid`: the name or the policy is invalid, or this node does not run the service.
    /// - `Conflict`: the name is taken.
    /// - `Unavailable`: the layout group has no majority.
    pub async fn create_bucket(&self, name: &str, policy: BucketPolicy) -> Result<Bucket, Error> {
        let invalid = |error: String| Error::new(ErrorKind::Invalid, error);
        let name: BucketName = name.parse().map_err(|error| invalid(format!("{error}")))?;
        // A policy does not show which of its fields a program has left to the preset.
        let Ok(policy) = Internals::of(&self.0.node).policy_for_creation(
            &name.to_string(),
            Some(policy),
            &Ok::<_, Infallible>,
        );
        self.0.node.propose(Command::CreateBucket { name: name.clone(), policy }).await?;
        self.bucket(&name.to_string())
    }

    /// The lowest [`Service::VERSION`] among the members that run this service, also among those that are down. Send a new request
    /// only when this has reached its version. It falls again if a member is rolled back.
    ///
    /// It is 0 until the members have told their versions, which takes a moment after the first start.
    #[must_use]
    pub fn service_version<S: Service>(&self, service: &S) -> u32 {
        self.0.node.service_version(service)
    }

    /// Creates a token for [`Builder::token`](crate::Builder::token) that admits `uses` nodes within `life`. With `is_spare`, they
    /// join as spares.
    ///
    /// # Errors
    /// `Unavailable`: the layout group has no majority.
    pub async fn create_token(&self, uses: u32, life: Duration, is_spare: bool) -> Result<String, Error> {
        Ok(self.0.node.create_token(uses, life, is_spare).await?.to_string())
    }

    /// Whether clients should use this node: it serves, and it has caught up with every peer that it could reach since its start.
    ///
    /// # Errors
    /// The reason why the node is not ready.
    pub fn is_ready(&self) -> Result<(), String> {
        self.0.node.is_ready()
    }

    /// Waits until the cluster has at least `nodes` members, and all its copies and votes are in place. Any single node can then stop,
    /// if there are three or more.
    ///
    /// It has no time limit of its own, because the other nodes may start at any time.
    pub async fn wait_until_whole(&self, nodes: usize) {
        let node = &self.0.node;
        while node.layout().nodes().len() < nodes || !node.status().await.stop_advice.wholeness.is_whole {
            tokio::time::sleep(WHOLENESS_INTERVAL).await;
        }
    }

    /// The addresses that this node advertises.
    #[must_use]
    pub fn addresses(&self) -> &Addresses {
        self.0.node.addresses()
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

    /// The metrics of the node in Prometheus' text format, for the route `/metrics` of your own server.
    #[must_use]
    pub fn metrics(&self) -> String {
        self.0.node.metrics()
    }

    /// Reads the configuration file, the cluster key and the certificate again, as the server does at SIGHUP.
    ///
    /// The log names the changed settings that need a restart.
    ///
    /// # Errors
    /// `Invalid`: a file cannot be used. The node keeps its last good content.
    pub fn reload(&self) -> Result<(), Error> {
        self.0.lifecycle.reload()
    }

    /// Waits until the node ends by itself, and returns the reason: for instance, its disk has failed, or an operator has removed
    /// it. Call [`shutdown`](Self::shutdown) then. A node that was cut off until the cluster gave it up joins again at its next start.
    pub fn ended(&self) -> impl Future<Output = String> + Send + use<> {
        let mut stopped = self.0.node.stopped();
        async move {
            let reason = stopped.wait_for(Option::is_some).await;
            reason.ok().and_then(|reason| reason.clone()).unwrap_or_default()
        }
    }

    /// As [`ended`](Self::ended), with a channel that you can also read without waiting.
    #[must_use]
    pub fn stopped(&self) -> watch::Receiver<Option<String>> {
        self.0.node.stopped()
    }

    /// Hands over the data and the vote of this node, and leaves the cluster for good. Call [`shutdown`](Self::shutdown)
    /// afterwards, also after an error.
    ///
    /// # Errors
    /// - `Conflict`: all other nodes leave too, or hold no data. This node has taken over their data, and stays a member.
    /// - `Unavailable`: an obstacle has lasted for 30 seconds. The node stays a member, and keeps the data that has not moved. If its
    ///   moves have begun, the cluster removes it when they end.
    pub async fn leave(&self) -> Result<(), Error> {
        self.0.node.leave().await
    }

    /// Withdraws the node from its sources of addresses, finishes the requests of clients, closes its ports, and stops.
    ///
    /// If other nodes have just joined, it first waits up to 20 seconds until they can serve without it.
    /// It stays a member of its cluster, unless it was built with [`leave_on_stop`](crate::Builder::leave_on_stop). Later requests
    /// of any handle fail with `Unavailable`. The folder is free once all clones and buckets are dropped.
    ///
    /// # Errors
    /// Writes that could not reach the disk.
    pub async fn shutdown(self) -> Result<(), Error> {
        self.0.lifecycle.stop().await
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.0.node.id()).finish_non_exhaustive()
    }
}
