//! A guest: the service, clients and rules of an author, in a simulated cluster in place of the built-in ones.

use std::sync::Arc;

use fastrand::Rng;
use futures::future::BoxFuture;
use slipring_model::{BucketId, BucketPolicy};
use slipring_node::{Builder, Node};

use crate::journal::Journal;
use crate::violation::Violation;
use crate::workload::Workload;

/// The number of a guest's bucket: the first after those that every cluster has.
pub(crate) const BUCKET: BucketId = BucketId(2);
/// The part of a disk with the logs and votes of that bucket, if it is strong.
pub(crate) const LOG_BUCKET: BucketId = BucketId(0x8000_0000 | BUCKET.0);
/// The usual name of a guest's bucket.
pub(crate) const BUCKET_NAME: &str = "guest";

/// One client of a guest, on the host of its node.
pub(crate) struct GuestClient {
    pub(crate) node: Node,
    pub(crate) name: String,
    pub(crate) rng: Rng,
    pub(crate) journal: Arc<Journal>,
    /// The history of the run, for a guest that also uses the built-in clients.
    pub(crate) workload: Arc<Workload>,
}

impl GuestClient {
    pub(crate) fn new(node: Node, name: String, seed: u64, workload: Arc<Workload>) -> Self {
        Self { node, name, rng: Rng::with_seed(seed), journal: Arc::clone(&workload.journal), workload }
    }
}

/// The guest of one run; all hosts of the run share it.
pub(crate) trait Guest: Send + Sync {
    /// Adds the guest's service to a node.
    fn install(&self, builder: Builder) -> Builder;

    /// The policy of the guest's bucket.
    fn policy(&self) -> BucketPolicy;

    /// The name of the guest's bucket. Alarms run only in the own bucket of their service.
    fn bucket_name(&self) -> &'static str {
        BUCKET_NAME
    }

    /// Sends requests as one client until the guest is closed.
    fn work(self: Arc<Self>, client: GuestClient) -> BoxFuture<'static, ()>;

    /// Lets every client finish its request and begin no other one.
    fn close(&self);

    /// Runs on every host after all faults, until the end of the run.
    fn listen(self: Arc<Self>, _node: Node) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Sends the last requests, after all faults. Returns whether each was answered.
    fn finish(self: Arc<Self>, client: GuestClient) -> BoxFuture<'static, bool>;

    /// How many requests were sent.
    fn requests(&self) -> usize;

    /// Applies the guest's rules to the answers.
    fn check(&self) -> Result<(), Violation>;
}

/// Makes the guest of each run.
pub(crate) type GuestFactory = Arc<dyn Fn() -> Arc<dyn Guest> + Send + Sync>;
