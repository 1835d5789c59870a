//! The view of a port: one server with all keys, or one node of a Redis Cluster with the keys of its slots.
//!
//! Invariant: together, the cluster views of all live nodes show every key once, because each slot has one master.

use slipring_model::BucketId;
use slipring_node::{Node, Region};

use crate::slots::SlotTable;

/// The view that a port gives of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum View {
    /// One server that holds all keys.
    #[default]
    Plain,
    /// One node of a Redis Cluster. DBSIZE, SCAN, FLUSHALL and similar commands concern the slots of this master.
    /// Commands that name keys accept any key.
    Cluster,
}

impl View {
    /// The name of the view in HELLO and INFO.
    pub(crate) fn mode(self) -> &'static str {
        match self {
            Self::Plain => "standalone",
            Self::Cluster => "cluster",
        }
    }

    /// The part of the ring for commands on all keys of a bucket.
    pub(crate) fn region(self, node: &Node, bucket: BucketId) -> Region {
        match self {
            Self::Plain => Region::whole(),
            Self::Cluster => {
                Region::of_slots(SlotTable::new(node, &node.layout(), bucket).slots_of(node.id()))
            }
        }
    }

    /// The visible buckets. Cluster clients see only `selected`.
    pub(crate) fn buckets(self, node: &Node, selected: BucketId) -> Vec<BucketId> {
        match self {
            Self::Plain => node.layout().buckets().keys().copied().collect(),
            Self::Cluster => vec![selected],
        }
    }
}
