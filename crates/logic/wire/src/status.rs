//! The report of a node about itself. It travels as JSON, because operators read it too.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slipring_model::{NodeId, Space};

/// The work of one node for one shard, per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ShardLoad {
    /// The number of the bucket.
    pub bucket: u32,
    /// The number of the shard.
    pub shard: u8,
    /// The commands that have used only this shard.
    pub within: f64,
    /// The transactions across shards in which it has taken part.
    pub joined: f64,
    /// Commands that have spanned shards. Each counts for only one shard of its bucket.
    pub spanning: f64,
}

/// The part of the status that only the node itself knows. It is the body of a status reply.
///
/// A node ignores fields that it does not know, so a new field only needs a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct OwnStatus {
    /// The layout it works with.
    pub epoch: u64,
    /// The number of partition replicas that it holds, over all buckets.
    pub replicas: u64,
    /// The number of replicas for which it is the primary.
    pub primaries: u64,
    /// The number of live keys that it holds, over all buckets.
    pub keys: u64,
    /// The number of hints that it keeps for other nodes.
    pub hints: u64,
    /// The number of requests in flight.
    pub in_flight: u64,
    /// The number of its clients' requests since its start.
    pub requests: u64,
    /// Whether the cluster has agreed to its start.
    pub is_agreed: Option<bool>,
    /// Members that share partitions with it and are not in step with it.
    ///
    /// A member is listed if this node cannot reach it, or has not compared its copies with it since they last
    /// connected.
    pub out_of_step: Vec<NodeId>,
    /// Its place in the layout group.
    pub group: Option<GroupPlace>,
    /// The space on its disk.
    pub disk: Space,
    /// The space for its buckets in memory.
    pub memory: Space,
    /// Whether the node serves clients of other machines and has no TLS for them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_tls: bool,
    /// The fault of its disk, as a sentence for people: the disk hangs, or damaged data is not repaired yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_fault: Option<String>,
    /// Its replicas of the shards of strong buckets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<OwnShard>,
    /// The number of its records that wait for the purge: deleted keys, removed members and expired values.
    #[serde(default)]
    pub tombstones: u64,
    /// The members that have held up the last round of the purge. Only the leader of the layout group knows them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub purge_waits_for: Vec<NodeId>,
    /// Its lag in each global bucket, for each other cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lags: Vec<OwnLag>,
    /// The requests of its clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<OwnLoad>,
    /// The reasons of its applications why no node should be stopped now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cautions: Vec<String>,
    /// The number of its release.
    pub version: Option<String>,
    /// The matters that need an operator and do not forbid a stop, as sentences for people.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<String>,
    /// Whether it is about to leave its cluster, and still serves clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_clients: bool,
    /// The shards that it has served lately.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shard_loads: Vec<ShardLoad>,
    /// Its values of the cluster's settings that the layout does not store.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, serde_json::Value>,
    /// Whether its data directory is a copy, and it has met no member that is none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
    /// Whether its data directory is a copy, and it has not caught up with all other replicas since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_lack_writes: bool,
    /// Its part of the figures of each bucket, by the bucket's id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub buckets: BTreeMap<u32, BucketFigures>,
}

/// The size and the use of a bucket. Each node reports a part, and [`BucketFigures::add`] joins them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BucketFigures {
    /// Its keys, including expired ones until their removal.
    pub keys: u64,
    /// The bytes of one copy of its keys and records. Only a strong bucket counts them.
    pub bytes: Option<u64>,
    /// The bytes that count against its `max_bytes`: with the buckets that share the limit, or of a cache on its fullest node.
    pub limit_used_bytes: Option<u64>,
    /// The reads and writes since the starts of the nodes, by their duration as in [`OwnLoad::reads`]. Empty without any.
    pub commands: Vec<u64>,
    /// The errors that clients have received since then, by kind.
    pub errors: BTreeMap<String, u64>,
    /// The keys that were evicted since then. A cache counts each copy.
    pub evicted_keys: u64,
    /// The age of the last moment that can be restored, in milliseconds. Null without a backup.
    pub restorable_age_ms: Option<u64>,
}

impl BucketFigures {
    /// Adds the part of another node.
    pub fn add(&mut self, part: &Self) {
        self.keys += part.keys;
        self.bytes = self.bytes.into_iter().chain(part.bytes).reduce(u64::saturating_add);
        self.limit_used_bytes = self.limit_used_bytes.max(part.limit_used_bytes);
        self.commands.resize(self.commands.len().max(part.commands.len()), 0);
        for (sum, count) in self.commands.iter_mut().zip(&part.commands) {
            *sum += count;
        }
        for (kind, count) in &part.errors {
            *self.errors.entry(kind.clone()).or_default() += count;
        }
        self.evicted_keys += part.evicted_keys;
        // Only the node that archives the logs knows how far they reach.
        self.restorable_age_ms = self.restorable_age_ms.into_iter().chain(part.restorable_age_ms).min();
    }
}

/// The requests of one node's clients since its start. Two reports give rates and latencies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnLoad {
    /// The time of the report, in milliseconds on the node's steady clock.
    pub at_ms: u64,
    /// The reads by their duration. Entry `n` has those up to 2^n microseconds that no earlier entry has, and the last entry
    /// has all longer ones.
    pub reads: Vec<u64>,
    /// The writes, in the same way.
    pub writes: Vec<u64>,
    /// The requests that were refused without effect.
    pub rejected: u64,
    /// The writes with an unknown outcome.
    pub unknown: u64,
}

/// The writes of one node in one global bucket that another cluster may lack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnLag {
    /// The name of the bucket.
    pub bucket: String,
    /// The number of the other cluster in the federation.
    pub member: u32,
    /// The age of the oldest write, in milliseconds.
    pub lag_ms: u64,
    /// The number of records. After an overflow, a record counts once for each write.
    pub keys: u64,
    /// The partitions that the node must compare with that cluster before it has all their records. 0 afterwards.
    pub partitions: u32,
    /// Those that it has compared.
    pub compared: u32,
    /// The milliseconds by which this cluster's clocks are ahead of those there.
    pub clock_ahead_ms: i64,
    /// Whether that cluster has held up the last round of the purge. Only the node that leads the rounds knows.
    pub holds_up_purge: bool,
    /// The reason why the records do not arrive.
    pub problem: Option<String>,
}

/// One replica of a shard of a strong bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnShard {
    /// The number of the bucket.
    pub bucket: u32,
    /// The number of the shard.
    pub shard: u8,
    /// Counts the logs that the node has had for this shard. With the node's id, it is the replica's id in Raft.
    pub life: u64,
    /// Its current term.
    pub term: u64,
    /// The leader that it follows, which may be the node itself.
    pub leader: Option<NodeId>,
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether it has all records. If not, it fetches them from the leader.
    pub is_whole: bool,
    /// The index of the last entry of its log.
    pub last: u64,
    /// The last index that it knows to be committed.
    pub commit: u64,
    /// The last index that it has applied.
    pub applied: u64,
    /// The term of that entry.
    pub applied_term: u64,
    /// The revision of the last change that it has applied.
    pub revision: u64,
    /// The bytes of the shard's keys and records.
    pub bytes: u64,
}

/// The participation of one node in the layout group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPlace {
    /// The leader that it follows, which may be the node itself. `None` while it knows no leader.
    pub leader: Option<NodeId>,
    /// Its current term.
    pub term: u64,
    /// The last entry of the group's log that it has applied.
    pub applied: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_of_a_peer_of_0_1_4_is_read_and_written_alike() {
        let space = serde_json::to_string(&Space::default()).expect("plain data");
        let json = concat!(
            r#"{"epoch":7,"replicas":1,"primaries":1,"keys":2,"hints":0,"in_flight":0,"requests":3,"is_agreed":true,"#,
            r#""out_of_step":[],"group":null,"disk":SPACE,"memory":SPACE,"tombstones":0,"cautions":["a caution"],"#,
            r#""version":"0.1.4","alerts":["an alert"],"has_clients":true,"#,
            r#""shard_loads":[{"bucket":0,"shard":1,"within":2.5,"joined":0.0,"spanning":0.5}]}"#
        )
        .replace("SPACE", &space);
        let status: OwnStatus = serde_json::from_str(&json).expect("a status");
        assert_eq!(serde_json::to_string(&status).expect("plain data"), json);
    }
}
