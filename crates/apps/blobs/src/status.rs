//! The state of the blobs, for people and for tools.

use serde::{Deserialize, Serialize};
use slipring_catalog::erasure::Code;
use slipring_model::NodeId;
use slipring_tasks::{Boxed, join_all};
use std::collections::BTreeMap;

use crate::holder::Usage;
use crate::host::BlobHost;
use crate::limits::SHORT_PATIENCE;
use crate::message::Question;

/// The blobs of a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BlobStatus {
    /// The code of new blobs, such as `4+2`.
    pub code: String,
    /// The buckets of blobs.
    pub buckets: Vec<Census>,
    /// The members.
    pub nodes: Vec<NodeBlobs>,
}

/// The last survey of one bucket. Its numbers are those of extents, unless they say otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Census {
    /// The name of the bucket.
    pub bucket: String,
    /// Whether the survey has seen the nodes as they are now. If the bucket has no leader, all numbers are 0.
    pub is_current: bool,
    /// Whether no extent has changed since the survey began.
    pub has_all_writes: bool,
    /// The blobs.
    pub blobs: u64,
    /// The bytes of the blobs.
    pub bytes: u64,
    /// All extents.
    pub extents: u64,
    /// The extents by their code.
    pub codes: BTreeMap<String, u64>,
    /// Those with a shard that is lost, or on a node that is down.
    pub degraded: u64,
    /// Those with fewer sound shards than a read needs.
    pub unreadable: u64,
    /// Those that wait for new shards.
    pub moving: u64,
    /// The further nodes that may be lost, for the weakest extent and for the records.
    pub tolerates: u64,
    /// The bytes of sound shards, by node.
    pub held: BTreeMap<NodeId, u64>,
}

/// The shards on one member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeBlobs {
    /// The member.
    pub id: NodeId,
    /// Its name, or its address.
    pub name: String,
    /// Whether it has answered.
    pub is_up: bool,
    /// Its files.
    pub shards: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The reason why it takes no new shards.
    pub refusal: Option<String>,
    /// Whether that reason is a disk that is absent, empty or unwritable.
    #[serde(default)]
    pub has_disk_fault: bool,
}

/// One member's share of the status.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) usage: Usage,
    pub(crate) refusal: Option<String>,
    #[serde(default)]
    pub(crate) has_disk_fault: bool,
    pub(crate) censuses: Vec<Census>,
}

pub(crate) fn gather(host: &BlobHost) -> Boxed<'_, BlobStatus> {
    Boxed::new(async move {
        let layout = host.node.layout();
        let ask = async |node: &NodeId| {
            let answer =
                host.peers.send(*node, &Question::Report, bytes::Bytes::new(), SHORT_PATIENCE).await.ok()?;
            serde_json::from_slice::<Report>(&answer).ok()
        };
        let (mut censuses, mut nodes) = (Vec::new(), Vec::new());
        for ((id, entry), report) in layout.nodes().iter().zip(join_all(layout.nodes().keys().map(ask)).await)
        {
            let (is_up, addresses) = (report.is_some(), &entry.addresses);
            let Report { usage, refusal, has_disk_fault, censuses: own } = report.unwrap_or_default();
            let refusal = if is_up { refusal } else { Some("the node does not answer".to_owned()) };
            let name = if addresses.name.is_empty() { &addresses.peer } else { &addresses.name };
            nodes.push(NodeBlobs {
                id: *id,
                name: name.clone(),
                is_up,
                shards: usage.files,
                bytes: usage.bytes,
                refusal,
                has_disk_fault,
            });
            censuses.extend(own);
        }
        let census = |(_, bucket): (_, String)| {
            let told = censuses
                .iter()
                .filter(|census| census.bucket == bucket)
                .max_by_key(|census| census.is_current);
            told.cloned().unwrap_or(Census { bucket, ..Census::default() })
        };
        let code = Code::for_nodes(nodes.iter().filter(|node| node.refusal.is_none()).count()).to_string();
        BlobStatus { code, buckets: host.buckets().into_iter().map(census).collect(), nodes }
    })
}
