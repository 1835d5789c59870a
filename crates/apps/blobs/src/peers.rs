//! The other nodes: questions to them, and their fitness for new shards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use slipring_catalog::erasure::Member;
use slipring_catalog::{Catalog, ExtentId, ShardId};
use slipring_model::{BucketId, Error, ErrorKind, NodeId};
use slipring_node::{Internals, Node};
use slipring_service::Service;
use slipring_tasks::{Boxed, join_all};
use tokio::time::Instant;

use crate::files::FileId;
use crate::limits::SHORT_PATIENCE;
use crate::message::{Purpose, Question, decode, encode};

/// A node that was silent comes last for this long, unless it answers before.
const SUSPICION: Duration = Duration::from_secs(10);

pub(crate) struct Peers {
    node: Node,
    silent_until: Mutex<BTreeMap<NodeId, Instant>>,
    /// The nodes that have lost their reputation.
    pub(crate) distrusted: Mutex<BTreeSet<NodeId>>,
}

impl Peers {
    pub(crate) fn new(node: Node) -> Self {
        Self { node, silent_until: Mutex::default(), distrusted: Mutex::default() }
    }

    /// The error `Unavailable` means that the node is silent, or cannot answer now.
    pub(crate) fn send<'a>(
        &'a self,
        to: NodeId,
        question: &'a Question,
        data: Bytes,
        patience: Duration,
    ) -> Boxed<'a, Result<Bytes, Error>> {
        Boxed::new(async move {
            let began = Instant::now();
            let answer = Internals::of(&self.node)
                .ask_application((to, Catalog::NAME), (encode(question), data), patience)
                .await;
            match &answer {
                Err(error) if error.kind == ErrorKind::Unavailable && began.elapsed() >= patience => {
                    self.silent_until.lock().insert(to, Instant::now() + SUSPICION);
                }
                Err(_) => {}
                Ok(_) => drop(self.silent_until.lock().remove(&to)),
            }
            answer
        })
    }

    pub(crate) async fn ask<A: DeserializeOwned>(
        &self,
        to: NodeId,
        question: &Question,
        patience: Duration,
    ) -> Result<A, Error> {
        decode(&self.send(to, question, Bytes::new(), patience).await?)
    }

    /// The incarnation of a node that takes a shard, or its reason against it. The outer error says that it does not answer.
    pub(crate) async fn offer(
        &self,
        to: NodeId,
        purpose: Purpose,
        bytes: u64,
    ) -> Result<Result<u64, Error>, Error> {
        let question = match purpose {
            Purpose::Ordinary => Question::Accepts(bytes),
            _ => Question::AcceptsFor(purpose, bytes),
        };
        self.ask(to, &question, SHORT_PATIENCE).await
    }

    /// Asks the holders to remove shards that no record names. Their sweeps find those that this misses.
    pub(crate) async fn remove(&self, bucket: BucketId, shards: Vec<(ExtentId, ShardId)>) {
        let mut by_node = BTreeMap::<NodeId, Vec<FileId>>::new();
        for (extent, ShardId { node, tag }) in shards {
            by_node.entry(node).or_default().push(FileId { bucket, extent, tag });
        }
        by_node.retain(|node, _| !self.is_suspect(*node));
        let remove = async |(node, files)| {
            self.send(node, &Question::Remove(files), Bytes::new(), SHORT_PATIENCE).await
        };
        join_all(by_node.into_iter().map(remove)).await;
    }

    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        !self.node.is_connected(node)
            || self.silent_until.lock().get(&node).is_some_and(|until| Instant::now() < *until)
    }

    /// The members that should hold shards. Only an offer can show that one does not accept them.
    pub(crate) fn members(&self) -> Vec<Member> {
        let (layout, distrusted) = (self.node.layout(), self.distrusted.lock());
        let active = layout
            .nodes()
            .iter()
            .filter(|(node, entry)| entry.role.share() > 0 && layout.runs(**node, "blobs"));
        let members = active.map(|(node, entry)| Member {
            node: *node,
            zone: entry.role.zone.clone(),
            weight: entry.role.weight,
            accepts: true,
            is_trusted: !distrusted.contains(node),
        });
        members.collect()
    }
}
