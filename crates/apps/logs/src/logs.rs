//! The audit logs as one node sees them.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use slipring_federation::Witness;
use slipring_logstore::tlog::{Tile, VerifierKey};
use slipring_logstore::{Answer, LogStore, Query, Request, SYSTEM_PREFIX};
use slipring_model::{BucketId, ClusterId, Error};
use slipring_node::accounts::{Right, check, sees};
use slipring_node::{Application, Internals, Node};
use slipring_service::{RedisReply, Service};

use crate::appender::Appender;
use crate::journal::Journals;
use crate::log::Log;
use crate::metrics::note_refusal;
use crate::name::{bucket_of_rules, invalid};
use crate::store::{Store, wrong_answer};
use crate::witness::{self, Verdict};

/// The audit logs of a node's cluster.
pub struct Logs {
    pub(crate) store: Arc<Store>,
    appender: Arc<Appender>,
}

impl Logs {
    pub(crate) fn new(node: &Node) -> Arc<Self> {
        let store = Arc::new(Store::new(node));
        Arc::new(Self { appender: Appender::new(Arc::clone(&store)), store })
    }

    /// The logs of a node.
    ///
    /// # Errors
    /// `Unavailable`: the node has stopped, or was built without [`install`](crate::install).
    pub fn of(node: &Node) -> Result<Arc<Self>, Error> {
        Internals::of(node).application().ok_or_else(|| {
            Error::unavailable("this node has stopped, or has no audit logs; nothing was done")
        })
    }

    /// Lets the logs of an application's buckets copy its journals. Every node must call this when it starts.
    pub fn add_journals(&self, journals: Weak<dyn Journals>) {
        self.store.journals.lock().push(journals);
    }

    /// The log with a name, for a client. Each call checks the rights of the current caller.
    #[must_use]
    pub fn log(&self, name: &str) -> Log {
        Log {
            store: Arc::clone(&self.store),
            appender: Arc::clone(&self.appender),
            name: name.to_owned(),
            is_own: false,
        }
    }

    /// A log that only the cluster writes. Clients can read it, with `_` before this name. The handle checks no rights.
    #[must_use]
    pub fn system_log(&self, name: &str) -> Log {
        Log { is_own: true, ..self.log(&format!("{SYSTEM_PREFIX}{name}")) }
    }

    /// The hashes of a tile of a log, for a client. `None` if the log lacks them, and for a bundle of entries.
    ///
    /// # Errors
    /// See [`Log`].
    pub async fn tile(&self, log: &str, Tile { level, index, width }: Tile) -> Result<Option<Bytes>, Error> {
        let Some(level) = level else { return Ok(None) };
        self.log(log).bytes(Query::Tile { level, index, width }).await
    }

    /// The name and the size of each log that the caller may see, and the key of this cluster as a witness.
    ///
    /// # Errors
    /// `Forbidden`: the caller may not list keys. `Unavailable`: the logs have no majority.
    pub async fn list(&self) -> Result<(Vec<(String, u64)>, Option<VerifierKey>), Error> {
        let bucket = bucket_of_rules(&self.store);
        check(Right::List, Some(bucket), &[], &[]).inspect_err(note_refusal)?;
        let reply = self.store.call(Request::List).await?;
        let Answer::Logs(mut logs) = reply.answer else { return Err(wrong_answer()) };
        logs.retain(|(name, _)| sees(bucket, name.as_bytes()));
        Ok((
            logs,
            reply.era.map(|era| self.store.witness(era)).transpose()?.map(|witness| witness.key().clone()),
        ))
    }
}

impl Application for Logs {
    fn service(&self) -> &'static str {
        LogStore::NAME
    }

    fn redis(self: Arc<Self>, _: &str, _: &[Bytes]) -> BoxFuture<'static, Result<RedisReply, Error>> {
        ready(Err(invalid("this bucket has the audit logs, which `slipring log`, HTTP and gRPC reach")))
            .boxed()
    }

    fn prepare_rename(self: Arc<Self>, bucket: BucketId) -> BoxFuture<'static, Result<(), Error>> {
        async move { crate::bucket_log::check_unlogged(&self.store, bucket).await }.boxed()
    }

    fn prepare_splits(self: Arc<Self>, bucket: BucketId) -> BoxFuture<'static, Result<(), Error>> {
        // A leader of the logs with the previous release could not follow a split.
        if self.store.node.layout().has_used(slipring_ring::GROWTH_LEVEL) {
            return std::future::ready(Ok(())).boxed();
        }
        self.prepare_rename(bucket)
    }
}

impl Witness for Logs {
    fn cosign(self: Arc<Self>, cluster: ClusterId, question: String) -> BoxFuture<'static, String> {
        async move {
            let verdict =
                witness::answer(&self.store, cluster, &question).await.unwrap_or_else(Verdict::Failed);
            serde_json::to_string(&verdict).expect("a verdict is plain data")
        }
        .boxed()
    }
}
