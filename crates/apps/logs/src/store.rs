//! The strong bucket with all logs, and the keys that sign its answers.
//!
//! No key is stored. Each follows from a secret of the cluster and from an origin, and each origin contains the era.
//!
//! Invariant: a node signs only a tree from a reply, with the era of that reply. A reply leaves its shard after the commit.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_logstore::tlog::{Hash, SignedCheckpoint, Signer};
use slipring_logstore::{Answer, Call, Era, LOG_STORE, LogStore, Query, Reply, Request};
use slipring_model::{BucketId, BucketPolicy, ClusterId, Error, ErrorKind};
use slipring_node::accounts::with_all_rights;
use slipring_node::security::Secret;
use slipring_node::{CallOptions, Internals, Node};
use slipring_service::Service;
use slipring_tasks::Boxed;

use crate::journal::{Journal, Journals};
use crate::metrics::{Incident, Metrics};

/// The name of the bucket that the first use of a log creates.
pub const BUCKET: &str = "audit-logs";

pub(crate) struct Store {
    pub(crate) node: Node,
    pub(crate) metrics: Metrics,
    pub(crate) journals: Mutex<Vec<Weak<dyn Journals>>>,
    /// See [`Store::bound_to`].
    bound: Option<BucketId>,
    /// The latest key of each log.
    signers: Mutex<BTreeMap<String, (Era, Arc<Signer>)>>,
}

/// A signed tree, with the proof that a query has asked for.
pub(crate) struct Signed {
    pub(crate) checkpoint: SignedCheckpoint,
    pub(crate) proof: Vec<Hash>,
    pub(crate) signer: Arc<Signer>,
    pub(crate) era: Era,
}

impl Store {
    pub(crate) fn new(node: &Node) -> Self {
        Self {
            node: node.clone(),
            metrics: Metrics::register(node),
            journals: Mutex::default(),
            bound: None,
            signers: Mutex::default(),
        }
    }

    /// The store for the workers of one bucket. After its deletion, they must not create a new bucket in the way of a restore.
    pub(crate) fn bound_to(&self, bucket: BucketId) -> Self {
        Self {
            node: self.node.clone(),
            metrics: self.metrics.clone(),
            journals: Mutex::new(self.journals.lock().clone()),
            bound: Some(bucket),
            signers: Mutex::default(),
        }
    }

    pub(crate) fn journal(&self, bucket: BucketId) -> Option<Box<dyn Journal>> {
        self.journals.lock().iter().find_map(|journals| journals.upgrade()?.of(bucket))
    }

    /// The first bucket of the service. So an operator can create it with another name, or with more copies.
    pub(crate) fn bucket(&self) -> Option<BucketId> {
        let is_ours = |policy: &BucketPolicy| policy.service == LogStore::NAME && policy.shards == Some(1);
        self.node.layout().buckets().iter().find(|(_, entry)| is_ours(&entry.policy)).map(|(id, _)| *id)
    }

    /// The bucket and the term in which this node leads its shard.
    pub(crate) fn lead(&self) -> Option<(BucketId, u64)> {
        let bucket = self.bucket()?;
        let mut shards = self.node.shards().into_iter();
        shards
            .find(|shard| shard.bucket == bucket.0 && shard.leader == Some(self.node.id()))
            .map(|shard| (bucket, shard.term))
    }

    /// Runs a request without a check of the caller's rights. A read without the bucket finds nothing, and a write creates it.
    pub(crate) fn call(&self, request: Request) -> Boxed<'_, Result<Reply, Error>> {
        Boxed::new(async move {
            let nothing = |answer| Ok(Reply { answer, era: None, is_renewed: false, appends: 0 });
            // Until a cluster has its authority, its members may have different secrets.
            self.node.layout().trust().ok_or_else(no_authority)?;
            let bucket = match (self.bound.or_else(|| self.bucket()), &request) {
                (Some(bucket), _) => bucket,
                (None, Request::Append { .. } | Request::ChangeNote(_)) => self.create().await?,
                (None, Request::Read(..)) => return nothing(Answer::NoLog),
                (None, Request::List) => return nothing(Answer::Logs(Vec::new())),
                (None, Request::ReadNote(_)) => return nothing(Answer::Bytes(Bytes::new())),
            };
            let (key, call) = (
                Bytes::from_static(b"logs"),
                Call { fresh_id: u64::from_le_bytes(self.node.random()), request },
            );
            let reply =
                with_all_rights(|| self.node.call(&LOG_STORE, bucket, key, call, CallOptions::default()))
                    .await?;
            if reply.is_renewed {
                Incident::Renewed
                    .note("their bucket was restored or recovered; `slipring log key LOG` shows a new key");
            }
            Ok(reply)
        })
    }

    /// Reads and signs a tree. `None` if there is no such log, or the query reaches beyond its end.
    pub(crate) fn tree<'a>(&'a self, log: &'a str, query: Query) -> Boxed<'a, Result<Option<Signed>, Error>> {
        Boxed::new(async move {
            match self.call(Request::Read(log.to_owned(), query)).await? {
                Reply { answer: Answer::Tree { size, root, proof }, era: Some(era), .. } => {
                    let signer = self.signer(log, era)?;
                    self.metrics.signed.inc();
                    Ok(Some(Signed { checkpoint: signer.sign(size, root), proof, signer, era }))
                }
                Reply { answer: Answer::NoLog | Answer::TooShort(_), .. } => Ok(None),
                _ => Err(wrong_answer()),
            }
        })
    }

    pub(crate) fn signer(&self, log: &str, era: Era) -> Result<Arc<Signer>, Error> {
        if let Some((_, signer)) = self.signers.lock().get(log).filter(|(known, _)| *known == era) {
            return Ok(Arc::clone(signer));
        }
        let origin = format!("{}{log}/{:016x}", origin_prefix(self.node.cluster()), era.id);
        let signer = Arc::new(Signer::of_log(&origin, &self.secret(&origin)?.0).ok_or_else(wrong_answer)?);
        self.signers.lock().insert(log.to_owned(), (era, Arc::clone(&signer)));
        Ok(signer)
    }

    /// The key of this cluster as a witness. It changes with the era, because the cluster may then have forgotten checkpoints.
    pub(crate) fn witness(&self, era: Era) -> Result<Signer, Error> {
        let name = format!("slipring-witness/{}/{:016x}", self.node.cluster(), era.id);
        Signer::of_witness(&name, &self.secret(&name)?.0).ok_or_else(wrong_answer)
    }

    fn secret(&self, name: &str) -> Result<Secret, Error> {
        self.node.cluster_secret(&format!("audit log {name}")).ok_or_else(no_authority)
    }

    fn create(&self) -> Boxed<'_, Result<BucketId, Error>> {
        Boxed::new(async move {
            let policy = BucketPolicy { service: LogStore::NAME.to_owned(), ..BucketPolicy::strong() };
            Internals::of(&self.node).create_application_bucket(BUCKET, policy).await.map_err(|error| {
                match error.kind {
                    ErrorKind::OutcomeUnknown => {
                        Error::unavailable("the bucket of the logs is not ready; nothing was done: try again")
                    }
                    _ => error,
                }
            })?;
            self.bucket().ok_or_else(|| {
            let message = format!(
                "the bucket \"{BUCKET}\" has another use; nothing was done: create one for the logs with `slipring bucket \
                 create NAME --preset strong --set service={}`",
                LogStore::NAME
            );
            Error::new(ErrorKind::Conflict, message)
        })
        })
    }
}

/// The beginning of all origins of a cluster.
pub(crate) fn origin_prefix(cluster: ClusterId) -> String {
    format!("slipring/{cluster}/")
}

pub(crate) fn wrong_answer() -> Error {
    Error::new(
        ErrorKind::Internal,
        "the bucket of the logs gave an answer that does not fit; please report this bug",
    )
}

fn no_authority() -> Error {
    Error::unavailable(
        "the cluster has no authority yet, so it cannot sign; nothing was done: upgrade all its nodes",
    )
}
