//! The application on one node: its buckets, its answers to other nodes, and its workers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_catalog::{CATALOG, Catalog, Request};
use slipring_logs::{Journals, Logs};
use slipring_model::{BucketId, BucketName, BucketPolicy, Error, ErrorKind};
use slipring_node::accounts::{Right, check, check_add};
use slipring_node::{Application, Builder, Internals, Node};
use slipring_ring::{Changes, Command, NodeChange, NodeState};
use slipring_service::{RedisReply, Service};
use slipring_tasks::coarse_sleep;
use tokio::sync::oneshot;

use crate::backup::Backups;
use crate::bucket::BlobBucket;
use crate::catalog::Records;
use crate::dropped::DroppedUploads;
use crate::error::BlobError;
use crate::files::ShardFiles;
use crate::holder::Holder;
use crate::host::BlobHost;
use crate::ledger::Ledger;
use crate::limits::{DEFAULT_BUCKET, TICK};
use crate::message::{Purpose, Question, decode, encode};
use crate::metrics::Metrics;
use crate::peers::Peers;
use crate::pins::Pins;
use crate::status::{self, BlobStatus, Report};
use crate::survey::Surveyor;
use crate::transfers::Accounts;
use crate::{audits, credits, expiry, journal, leases, sweep, tidy};

/// The records must survive as many losses as the shards, which is two.
const RECORD_COPIES: u8 = 5;
/// A bucket takes no blob for this long before its deletion. That is far longer than a proposal may take.
const CLOSED_MS: u64 = 120_000;
/// The most ticks that an objection waits for a survey of the present nodes.
const SURVEY_TICKS_MAX: usize = 5;

/// The settings of blobs on one node.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The shards of a node that is down are rebuilt after this time. With a short one, each restart moves much data.
    pub repair_after: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self { repair_after: Duration::from_secs(600) }
    }
}

/// The blobs of a cluster, through one node.
pub struct Blobs {
    host: Arc<BlobHost>,
    surveyor: Arc<Surveyor>,
    backups: Backups,
    accounts: Accounts,
}

/// Adds blobs to a node that keeps its shards in `files`. The workers stay idle until the cluster has a bucket of blobs.
///
/// Changes of blobs can be logged only if the audit logs were installed before.
#[must_use]
pub fn install(builder: Builder, files: Arc<dyn ShardFiles>, settings: Settings) -> Builder {
    builder.built_in(&CATALOG).on_start(move |node| {
        let host = Arc::new(BlobHost {
            node: node.clone(),
            peers: Peers::new(node.clone()),
            holder: Holder::new(node.clone(), files, settings.repair_after),
            pins: Pins::default(),
            metrics: Metrics::register(node),
            dropped: DroppedUploads::default(),
            repair_after: settings.repair_after,
            findings: parking_lot::Mutex::default(),
        });
        let blobs = Arc::new(Blobs {
            surveyor: Arc::new(Surveyor::new(Arc::clone(&host))),
            host: Arc::clone(&host),
            backups: Backups::default(),
            accounts: Accounts::new(Arc::clone(&host)),
        });
        Internals::of(node).add_application(&blobs);
        if let Ok(logs) = Logs::of(node) {
            logs.add_journals(Arc::downgrade(&host) as Weak<dyn Journals>);
        }
        node.run_worker("pins of blobs", leases::run(Arc::clone(&host)));
        node.run_worker("disk of shards", sweep::watch_disk(Arc::clone(&host)));
        node.run_worker("trash of blobs", tidy::run(Arc::clone(&host)));
        node.run_worker("failed uploads of blobs", tidy::end_failed_uploads(Arc::clone(&host)));
        node.run_worker("expiry of blobs", expiry::run(Arc::clone(&host)));
        node.run_worker("sweep of shards", sweep::run_sweep(Arc::clone(&host)));
        node.run_worker("scrub of shards", sweep::run_scrub(Arc::clone(&host)));
        node.run_worker("audits of shards", audits::run(Arc::clone(&host)));
        node.run_worker("credits", credits::run(host));
        // This worker keeps the application alive.
        node.run_worker("survey of blobs", async move { Arc::clone(&blobs.surveyor).run().await });
    })
}

impl Blobs {
    /// The blobs of a node.
    ///
    /// # Errors
    /// `Unavailable`: the node has stopped, or was built without [`install`].
    pub fn of(node: &Node) -> Result<Arc<Self>, Error> {
        Internals::of(node)
            .application()
            .ok_or_else(|| Error::unavailable("this node has stopped, or keeps no blobs; nothing was done"))
    }

    /// The numbers and the names of the buckets of blobs.
    #[must_use]
    pub fn buckets(&self) -> Vec<(BucketId, String)> {
        self.host.buckets()
    }

    /// The bucket of blobs with this name.
    #[must_use]
    pub fn bucket(&self, name: &str) -> Option<BlobBucket> {
        let (bucket, _) = self.buckets().into_iter().find(|bucket| bucket.1 == name)?;
        Some(BlobBucket(Records { host: Arc::clone(&self.host), bucket }))
    }

    /// Creates a bucket of blobs, unless it exists. The bucket `blobs` needs the right to write in all buckets, and any other one
    /// the right to change the cluster.
    ///
    /// # Errors
    /// `Invalid`: the name is not valid. `Conflict`: a bucket of another service has it. Others are those of `Node::propose`.
    pub async fn create_bucket(&self, name: &str) -> Result<BlobBucket, BlobError> {
        if let Some(bucket) = self.bucket(name) {
            return Ok(bucket);
        }
        let (node, parsed) = (&self.host.node, parse(name)?);
        let policy = BucketPolicy {
            service: Catalog::NAME.to_owned(),
            replicas: RECORD_COPIES,
            ..BucketPolicy::strong()
        };
        if name == DEFAULT_BUCKET {
            // No rule for buckets contains one that does not exist yet.
            check_add(Some(BucketId(u32::MAX)), &[])?;
            Internals::of(node).create_application_bucket(name, policy).await?;
        } else {
            node.propose(Command::CreateBucket { name: parsed, policy }).await?;
        }
        // A member that does not know the bucket yet would tell the next request that it is missing.
        Internals::of(node).await_members().await;
        let taken = || {
            Error::new(
                ErrorKind::Conflict,
                format!("the bucket \"{name}\" has other data than blobs; choose another name"),
            )
        };
        Ok(self.bucket(name).ok_or_else(taken)?)
    }

    /// Deletes a bucket without blobs. Returns whether it existed.
    ///
    /// # Errors
    /// [`BlobError::NotEmpty`], and those of `Node::propose`.
    pub async fn delete_bucket(&self, name: &str) -> Result<bool, BlobError> {
        check(Right::Manage, None, &[], &[])?;
        let Some(bucket) = self.bucket(name) else { return Ok(false) };
        bucket.0.call(Request::Close { for_ms: CLOSED_MS }).await?;
        journal::drain(&bucket.0).await?;
        self.host.node.propose(Command::DeleteBucket { name: parse(name)? }).await?;
        Internals::of(&self.host.node).await_members().await;
        Ok(true)
    }

    /// The state of the buckets and of the nodes.
    ///
    /// # Errors
    /// `Forbidden`: the caller may not see the state of the cluster.
    pub async fn status(&self) -> Result<BlobStatus, Error> {
        check(Right::Observe, None, &[], &[])?;
        Ok(status::gather(&self.host).await)
    }

    /// The reputation and the credits of the nodes, as the audit log has them.
    ///
    /// # Errors
    /// `Forbidden`: the caller may not see the state of the cluster. `Unavailable`: the log has no majority.
    pub async fn credits(&self) -> Result<Ledger, Error> {
        check(Right::Observe, None, &[], &[])?;
        Ok(credits::load(&self.host).await?.1)
    }

    /// The accounts of credits.
    #[must_use]
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    async fn serve(&self, question: Question, data: Bytes) -> Result<Bytes, Error> {
        let BlobHost { node, holder, metrics, peers, findings, .. } = &*self.host;
        Ok(match question {
            Question::Accepts(bytes) => encode(&holder.accepts(Purpose::Ordinary, bytes).await?),
            Question::AcceptsFor(purpose, bytes) => encode(&holder.accepts(purpose, bytes).await?),
            Question::Write { incarnation, .. } | Question::WriteWidened { incarnation, .. }
                if incarnation != node.incarnation() =>
            {
                return Err(Error::new(ErrorKind::Conflict, "the node has restarted during the upload"));
            }
            Question::Write { file, offset, is_last, .. } => {
                encode(&holder.write((file, offset), data, is_last, Purpose::Ordinary).await?)
            }
            Question::WriteWidened { file, offset, is_last, .. } => {
                encode(&holder.write((file, offset), data, is_last, Purpose::Widening).await?)
            }
            Question::Read(file, place) => holder.read(file, place).await?,
            Question::Sizes(files) => encode(&holder.sizes(files).await?),
            Question::Remove(files) => encode(&metrics.removed.inc_by(holder.remove(files).await?)),
            Question::Report => {
                let fault = holder.fault().await;
                let refusal = match &fault {
                    Some(fault) => Some(fault.to_string()),
                    None => holder
                        .accepts(Purpose::Ordinary, 0)
                        .await
                        .flatten()
                        .err()
                        .map(|error| error.to_string()),
                };
                let report = Report {
                    usage: holder.usage(),
                    refusal,
                    has_disk_fault: fault.is_some(),
                    censuses: self.surveyor.latest().await,
                };
                serde_json::to_vec(&report).expect("a report is plain data").into()
            }
            Question::Backup(step) => self.backups.take(&self.host, step, data).await?,
            Question::Findings(distrusted) => {
                metrics.is_distrusted.set(distrusted.contains(&node.id()).into());
                *peers.distrusted.lock() = distrusted;
                encode(&std::mem::take(&mut *findings.lock()))
            }
        })
    }
}

impl Application for Blobs {
    fn service(&self) -> &'static str {
        Catalog::NAME
    }

    fn redis(self: Arc<Self>, _: &str, _: &[Bytes]) -> BoxFuture<'static, Result<RedisReply, Error>> {
        let message = "this bucket has blobs; nothing was done: use `slipring blob`, /v1/blobs or S3";
        Box::pin(std::future::ready(Err(Error::new(ErrorKind::Invalid, message))))
    }

    fn answer(self: Arc<Self>, question: Bytes, data: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        // The asker may be this node. If it gives up, a write must still end under its lock.
        let (answered, answer) = oneshot::channel();
        self.host.node.clone().spawn("question about blobs", async move {
            drop(answered.send(async { self.serve(decode(&question)?, data).await }.await));
        });
        Box::pin(async { answer.await.unwrap_or_else(|_| Err(Error::unavailable("the node stops"))) })
    }

    fn cautions(&self) -> Vec<String> {
        let caution = |census: crate::Census| match census {
            _ if !census.is_current => {
                Some(format!("the blobs of bucket {} are not checked yet", census.bucket))
            }
            _ if census.degraded > 0 => {
                Some(format!("{} extents of bucket {} lack shards", census.degraded, census.bucket))
            }
            _ if census.moving > 0 => {
                Some(format!("{} extents of bucket {} move", census.moving, census.bucket))
            }
            _ => None,
        };
        let node = &self.host.node;
        let is_draining = node.layout().keeps_files(node.id()) && self.host.holder.check_active().is_err();
        let draining = is_draining.then(|| format!("node {} still holds shards of blobs", node.id().short()));
        self.surveyor.censuses().into_iter().filter_map(caution).chain(draining).collect()
    }

    fn objection(self: Arc<Self>, changes: Changes) -> BoxFuture<'static, Option<String>> {
        let gives_up = |change: &NodeChange| {
            matches!(change, NodeChange::State(NodeState::Lost) | NodeChange::Replaces(_))
        };
        let is_loss =
            changes.nodes.iter().any(|change| gives_up(&change.change)) && !self.buckets().is_empty();
        Box::pin(async move {
            let mut buckets = Vec::new();
            for _ in 0..if is_loss { SURVEY_TICKS_MAX } else { 0 } {
                buckets = status::gather(&self.host).await.buckets;
                if buckets.iter().all(|census| census.is_current) {
                    break;
                }
                coarse_sleep(TICK).await;
            }
            buckets.into_iter().find_map(|census| match (census.is_current, census.unreadable) {
                (false, _) => Some(format!("the blobs of bucket {} are not checked yet", census.bucket)),
                (true, 0) => None,
                (true, count) => Some(format!(
                    "{count} extents of bucket {} cannot be read without the nodes that are down",
                    census.bucket
                )),
            })
        })
    }
}

fn parse(name: &str) -> Result<BucketName, Error> {
    name.parse().map_err(|error| Error::new(ErrorKind::Invalid, format!("the bucket \"{name}\": {error}")))
}
