//! Writes the planned shards of one extent. While one batch travels, the caller fills the next one.
//!
//! A shard that fails once gets no more bytes. The caller decides whether the others are enough.

use std::time::Duration;

use bytes::Bytes;
use slipring_catalog::erasure::{Encoder, Plan, Table};
use slipring_catalog::{ExtentId, ShardId};
use slipring_model::{Error, ErrorKind, NodeId};
use slipring_tasks::join_all;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::catalog::Records;
use crate::limits::{BATCH_STRIPES, PATIENCE};
use crate::message::{Purpose, Question};
use crate::metrics::Incident;

/// A write that is not sent, because the queue to its node is full, is repeated after this time.
const RETRY_DELAY: Duration = Duration::from_millis(50);

pub(crate) struct Sender {
    pub(crate) encoder: Encoder,
    pub(crate) shards: Shards,
}

/// The shards under way.
pub(crate) struct Shards {
    records: Records,
    extent: ExtentId,
    /// Empty while a batch travels. `None` for a shard that is not written.
    targets: Vec<Option<Target>>,
    travelling: Option<oneshot::Receiver<Vec<Option<Target>>>>,
}

#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) id: ShardId,
    incarnation: u64,
    offset: u64,
    purpose: Purpose,
    pub(crate) failure: Option<Error>,
}

impl Sender {
    /// Asks the nodes of a plan whether they take a shard. Sends no byte yet. Returns the nodes that do not, with their reasons.
    pub(crate) async fn offer(
        records: &Records,
        extent: ExtentId,
        plan: &Plan,
        purpose: Purpose,
        shard_bytes: u64,
    ) -> Result<Self, Vec<(NodeId, Error)>> {
        let host = &records.host;
        let offer = async |target: &Option<NodeId>| {
            let Some(node) = *target else { return Ok(None) };
            let incarnation = host
                .peers
                .offer(node, purpose, shard_bytes)
                .await
                .flatten()
                .map_err(|error| (node, error))?;
            Ok(Some(Target {
                id: ShardId { node, tag: host.draw() },
                incarnation,
                offset: 0,
                purpose,
                failure: None,
            }))
        };
        let (mut targets, mut refusals) = (Vec::new(), Vec::new());
        for answer in join_all(plan.targets.iter().map(offer)).await {
            match answer {
                Ok(target) => targets.push(target),
                Err(refusal) => refusals.push(refusal),
            }
        }
        let shards = Shards { records: records.clone(), extent, targets, travelling: None };
        // New shards must fit those that stay.
        let may_be_compact = plan.targets.iter().all(Option::is_some);
        let code = if may_be_compact { plan.code.compact() } else { plan.code };
        refusals
            .is_empty()
            .then(|| Self { encoder: Encoder::new(code, BATCH_STRIPES), shards })
            .ok_or(refusals)
    }

    /// The record must have these before the first batch.
    pub(crate) fn planned(&self) -> Vec<ShardId> {
        self.shards.targets.iter().flatten().map(|target| target.id).collect()
    }

    /// Sends the rest, and waits until each shard is synced or has failed.
    pub(crate) async fn finish(mut self) -> Result<(Table, Vec<Option<Target>>), Error> {
        let (rest, table) = self.encoder.finish();
        self.shards.send(rest, true).await?;
        self.shards.arrive().await?;
        Ok((table, self.shards.targets))
    }
}

impl Shards {
    /// Waits for the batch before, and sends this one. Returns the failures so far.
    pub(crate) async fn send(&mut self, batch: Vec<Bytes>, is_last: bool) -> Result<Vec<Error>, Error> {
        self.arrive().await?;
        let failures = self.targets.iter().flatten().filter_map(|target| target.failure.clone()).collect();
        let (records, extent, mut targets) =
            (self.records.clone(), self.extent, std::mem::take(&mut self.targets));
        let (arrived, travelling) = oneshot::channel();
        self.travelling = Some(travelling);
        self.records.host.node.spawn("shards of a blob", async move {
            let sound = targets.iter_mut().zip(batch).filter_map(|(target, bytes)| {
                Some((target.as_mut().filter(|target| target.failure.is_none())?, bytes))
            });
            let writes: Vec<_> =
                sound.map(|(target, bytes)| target.write(&records, extent, bytes, is_last)).collect();
            join_all(writes).await;
            // The upload may have ended.
            drop(arrived.send(targets));
        });
        Ok(failures)
    }

    async fn arrive(&mut self) -> Result<(), Error> {
        if let Some(travelling) = &mut self.travelling {
            self.targets =
                travelling.await.map_err(|_| Error::unavailable("the node stops; nothing was changed"))?;
        }
        self.travelling = None;
        Ok(())
    }
}

impl Target {
    async fn write(&mut self, records: &Records, extent: ExtentId, bytes: Bytes, is_last: bool) {
        let (host, node, deadline) = (&records.host, self.id.node, Instant::now() + PATIENCE);
        let file = records.file(extent, self.id);
        let Self { offset, incarnation, .. } = *self;
        let question = match self.purpose {
            Purpose::Widening => Question::WriteWidened { file, offset, is_last, incarnation },
            Purpose::Ordinary | Purpose::Bridging => Question::Write { file, offset, is_last, incarnation },
        };
        self.offset += bytes.len() as u64;
        loop {
            let Err(error) = host.peers.send(node, &question, bytes.clone(), PATIENCE).await else { return };
            if error.kind != ErrorKind::Unavailable
                || !host.node.is_connected(node)
                || Instant::now() >= deadline
            {
                let message = format!("node {}: {error}", node.short());
                Incident::Refused.note(&message);
                self.failure = Some(Error::new(error.kind, message));
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
