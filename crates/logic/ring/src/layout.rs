//! The layout document: nodes, buckets, and the holders of each partition, under one epoch.
//!
//! Only commands that the layout group has agreed on change it, in log order. Applying a command is
//! deterministic, so nodes that have applied the same commands have the same document.
//!
//! Invariant: each change raises the epoch by one. An assignment id is the index of the command that made the
//! assignment; neither it nor a bucket's id is ever reused.

mod auto_shards;
mod backups;
mod buckets;
mod change;
mod command;
mod conversions;
mod databases;
mod deferral;
mod fences;
mod given_up;
mod global;
mod history;
mod keepers;
mod kin;
mod label_history;
mod losses;
mod node;
mod packed;
mod proposal;
mod purges;
mod replacement;
mod revision_floors;
mod rewinds;
mod services;
mod settings;
mod shards;
mod split;
mod spread;
mod stops;
mod table;
mod trust;
mod upgrades;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::bucket::OnFull;
use slipring_model::{
    BucketId, BucketName, BucketPolicy, ClusterId, KeyEvents, NodeId, PartitionId, Versions, limits,
};

pub use auto_shards::{AutoShards, GROWTH_LEVEL, ShardChange, SplitStage};
pub use backups::{
    BackupChange, BackupSchedule, Backups, FailedBackup, Restoring, ScheduleOptions, TakenBackup,
};
pub use change::{Change, Changes, Exposure, NodeChange, Plan, PlannedMove};
pub use command::{Applied, Command, Keeper, Refused};
pub use conversions::{CONVERSION_LEVEL, Conversion, ConversionChange, ConversionOutcome, Conversions};
pub use databases::{DATABASES_MAX, Databases, HIDDEN_DATABASE, LabelChange, Labels};
pub use deferral::Deferral;
pub use fences::{FenceChange, LabelFence, LabelFences, Switch};
pub use given_up::{GiveUp, GivenUp, may_have_lone_writes};
pub use global::{GlobalChange, Kinship, Lineage, Seat};
pub use history::{Author, Record};
pub use kin::clone_id;
pub use label_history::{BucketHistory, Label, LabelMap, LabelRecord, LimitRecord};
pub use losses::giving_up;
pub use node::{Addresses, NodeEntry, NodeState, Role, is_older, start_statement};
pub use proposal::{Amendment, EXTREMES_LEVEL, INTENTS_LEVEL, NEWEST_LEVEL, Proposal};
pub use purges::{LEVEL as PURGE_LEVEL, Round};
pub use rewinds::{Rewind, RewindChange, RewindPlan, RewindStage, Rewinds, RewoundBucket};
pub use services::{ServiceList, ServiceVersions};
pub use settings::{SETTINGS_LEVEL, SettingValues};
pub use spread::{Spread, TableId};
pub use stops::StopChange;
pub use table::{Holders, Move, MoveId, Replica};
pub use trust::{LEVEL as TRUST_LEVEL, SealedAuthority, TokenEntry, Trust, TrustChange};
pub use upgrades::UpgradeEnd;

use global::Globals;
use kin::Kin;
use purges::Purges;
use replacement::StandIns;
use services::Services;
use stops::ReservedStop;
use table::Table;

/// The beginning of an id can name a member from this length on. Status tables show this many digits.
const SHORT_ID_DIGITS: usize = 8;

/// A bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketEntry {
    /// Its name.
    pub name: BucketName,
    /// Its policy.
    pub policy: BucketPolicy,
    /// The number of copies it was created with. Present once the bucket has a table of its own, because that number has
    /// changed, or because some members lack its service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub made_with: Option<u8>,
}

impl BucketEntry {
    fn new(name: BucketName, policy: BucketPolicy) -> Self {
        Self { name, policy, made_with: None }
    }
}

/// Why a name does not identify one member.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum NotOneMember {
    /// No member has this name.
    #[error("no member is called \"{0}\": give its name, the beginning of its id, or one of its addresses")]
    Unknown(String),
    /// Several members have this name, or ids that begin with it.
    #[error("several members are called \"{0}\": give the beginning of one id")]
    Several(String),
}

/// A node's share of the ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLoad {
    /// Its copies of partitions, summed over all tables.
    pub replicas: u32,
    /// The copies of which it is the primary.
    pub primaries: u32,
}

/// The layout document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    epoch: u64,
    cluster: ClusterId,
    bits: u8,
    /// How often every partition has been halved since the cluster's founding.
    #[serde(default)]
    splits: u8,
    nodes: BTreeMap<NodeId, NodeEntry>,
    buckets: BTreeMap<BucketId, BucketEntry>,
    next_bucket: u32,
    #[serde(with = "packed")]
    tables: BTreeMap<TableId, Table>,
    /// The newest protocol version that any command so far needs. A node that does not support it cannot be a
    /// member.
    #[serde(default)]
    floor: u8,
    /// The nodes' roles before the current moves began.
    roles_before: Option<BTreeMap<NodeId, Role>>,
    /// The former numbers of copies of buckets that have another number since the current moves began.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    copies_before: BTreeMap<BucketId, u8>,
    /// The events of keys that clients receive.
    #[serde(default, skip_serializing_if = "KeyEvents::is_empty")]
    key_events: KeyEvents,
    /// The users of the client ports, each with its rules as text.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    users: BTreeMap<String, String>,
    /// The latest changes that clients have asked for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    history: Vec<Record>,
    /// `None` if the cluster was founded in format 0, until it gets an authority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trust: Option<Trust>,
    /// The first voters of each shard of each strong bucket.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    founders: BTreeMap<BucketId, Vec<Vec<NodeId>>>,
    /// The strong buckets whose shards record the edits of collections.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    with_edits: BTreeSet<BucketId>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    auto_shards: BTreeMap<BucketId, AutoShards>,
    #[serde(default, skip_serializing_if = "Purges::is_empty")]
    purges: Purges,
    #[serde(default, skip_serializing_if = "Globals::is_empty")]
    globals: Globals,
    #[serde(default, skip_serializing_if = "Backups::is_empty")]
    backups: Backups,
    #[serde(default, skip_serializing_if = "ScheduleOptions::is_default")]
    schedule_options: ScheduleOptions,
    /// The members that keep files of applications.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    keepers: BTreeSet<NodeId>,
    /// The numbers by which Redis clients select buckets. Absent while each number is the id of its bucket.
    #[serde(default, skip_serializing_if = "Databases::is_empty")]
    databases: Databases,
    #[serde(default, skip_serializing_if = "Conversions::is_empty")]
    conversions: Conversions,
    #[serde(default, skip_serializing_if = "LabelFences::is_empty")]
    label_fences: LabelFences,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    label_history: Vec<LabelRecord>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    limit_history: Vec<LimitRecord>,
    #[serde(default, skip_serializing_if = "Rewinds::is_empty")]
    rewinds: Rewinds,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reserved_stop: Option<ReservedStop>,
    #[serde(default, skip_serializing_if = "Kin::is_empty")]
    kin: Kin,
    #[serde(default, skip_serializing_if = "Services::is_empty")]
    services: Services,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    settings: SettingValues,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    given_up: Vec<GivenUp>,
    #[serde(default, skip_serializing_if = "Deferral::is_empty")]
    deferral: Deferral,
    /// The names of deleted strong buckets, the earliest first, each with a bound on its revisions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    deleted_revisions: Vec<(BucketName, u64)>,
}

impl Layout {
    /// Its JSON form. Other crates call this, so that each need not compile an encoder of its own.
    #[must_use]
    #[inline(never)]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a layout is plain data")
    }

    /// The first layout of a cluster: one node, the buckets `default` and `cache`, `1 << bits` partitions.
    #[must_use]
    pub fn found(cluster: ClusterId, bits: u8, founder: (NodeId, NodeEntry)) -> Self {
        let name = |text: &str| text.parse().expect("the name is valid");
        let default = BucketEntry::new(name("default"), BucketPolicy::durable());
        let mut cache = BucketPolicy::cache();
        if cache.level() > founder.1.versions.newest {
            cache.on_full = OnFull::Refuse;
        }
        // A new cluster has no earlier release to go back to, so it uses every feature from its first write.
        let newest = founder.1.versions.newest;
        let floor = if newest >= INTENTS_LEVEL { newest.min(NEWEST_LEVEL) } else { cache.level() };
        let cache = BucketEntry::new(name("cache"), cache);
        let mut layout = Self {
            epoch: 1,
            cluster,
            bits: bits.clamp(1, limits::PARTITION_BITS_MAX),
            splits: 0,
            nodes: BTreeMap::from([founder]),
            buckets: BTreeMap::from([(BucketId(0), default), (BucketId(1), cache)]),
            next_bucket: 2,
            tables: BTreeMap::new(),
            floor,
            roles_before: None,
            copies_before: BTreeMap::new(),
            key_events: KeyEvents::default(),
            users: BTreeMap::new(),
            history: Vec::new(),
            trust: None,
            founders: BTreeMap::new(),
            with_edits: BTreeSet::new(),
            auto_shards: BTreeMap::new(),
            purges: Purges::default(),
            globals: Globals::default(),
            backups: Backups::default(),
            schedule_options: ScheduleOptions::default(),
            keepers: BTreeSet::new(),
            databases: Databases::default(),
            conversions: Conversions::default(),
            label_fences: LabelFences::default(),
            label_history: Vec::new(),
            limit_history: Vec::new(),
            rewinds: Rewinds::default(),
            reserved_stop: None,
            kin: Kin::default(),
            services: Services::default(),
            settings: SettingValues::new(),
            given_up: Vec::new(),
            deferral: Deferral::default(),
            deleted_revisions: Vec::new(),
        };
        layout.place(1, 1, &StandIns::new()).expect("one node can hold everything");
        layout
    }

    /// The same layout with this trust between its members.
    #[must_use]
    pub fn trusting(mut self, trust: Trust) -> Self {
        self.floor = self.floor.max(TRUST_LEVEL);
        Self { trust: Some(trust), ..self }
    }

    /// The trust between the members. `None` if the cluster has no authority.
    #[must_use]
    pub fn trust(&self) -> Option<&Trust> {
        self.trust.as_ref()
    }

    /// The same layout as clients may see it: without the trust between its members, the users and the history.
    #[must_use]
    pub fn for_clients(&self) -> Self {
        Self {
            trust: None,
            users: BTreeMap::new(),
            history: Vec::new(),
            founders: BTreeMap::new(),
            with_edits: BTreeSet::new(),
            auto_shards: BTreeMap::new(),
            purges: Purges::default(),
            globals: Globals::default(),
            backups: Backups::default(),
            schedule_options: ScheduleOptions::default(),
            keepers: BTreeSet::new(),
            buckets: self.visible_buckets().map(|(id, entry)| (*id, entry.clone())).collect(),
            conversions: Conversions::default(),
            label_fences: LabelFences::default(),
            label_history: Vec::new(),
            limit_history: Vec::new(),
            rewinds: Rewinds::default(),
            reserved_stop: None,
            kin: Kin::default(),
            services: Services::default(),
            settings: SettingValues::new(),
            given_up: Vec::new(),
            deferral: Deferral::default(),
            deleted_revisions: Vec::new(),
            ..self.clone()
        }
    }

    /// The version; each change raises it by one.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Skips this many epochs, because lost voters may have used them.
    pub fn skip(&mut self, epochs: u64) {
        self.epoch += epochs;
    }

    /// The cluster.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The number of position bits that name a partition.
    #[must_use]
    pub fn bits(&self) -> u8 {
        self.bits
    }

    /// The number of partitions.
    #[must_use]
    pub fn partition_count(&self) -> u16 {
        1 << self.bits
    }

    /// The newest protocol version that every member supports. Commands that need a later one are refused,
    /// because some member could not read them.
    #[must_use]
    pub fn level(&self) -> u8 {
        self.nodes.values().map(|entry| entry.versions.newest).min().unwrap_or(Versions::UNANNOUNCED.newest)
    }

    /// The events of keys for which the cluster publishes messages.
    #[must_use]
    pub fn key_events(&self) -> KeyEvents {
        self.key_events
    }

    /// The members.
    #[must_use]
    pub fn nodes(&self) -> &BTreeMap<NodeId, NodeEntry> {
        &self.nodes
    }

    /// The buckets.
    #[must_use]
    pub fn buckets(&self) -> &BTreeMap<BucketId, BucketEntry> {
        &self.buckets
    }

    /// The users of the client ports, each with its rules. The rules contain hashes of passwords.
    #[must_use]
    pub fn users(&self) -> &BTreeMap<String, String> {
        &self.users
    }

    /// The latest changes that clients have asked for, the oldest first.
    #[must_use]
    pub fn history(&self) -> &[Record] {
        &self.history
    }

    /// Whether a bucket was deleted. A bucket of a later layout is not.
    #[must_use]
    pub fn was_deleted(&self, bucket: BucketId) -> bool {
        bucket.0 < self.next_bucket && !self.buckets.contains_key(&bucket)
    }

    /// The bucket with this name.
    #[must_use]
    pub fn bucket_named(&self, name: &str) -> Option<(BucketId, &BucketEntry)> {
        self.visible_buckets()
            .find(|(_, entry)| entry.name.to_string() == name)
            .map(|(id, entry)| (*id, entry))
    }

    /// The one member with this name or address. If there is none, the one with an id that begins like this, from eight
    /// digits on.
    ///
    /// # Errors
    /// No member matches, or several do.
    pub fn member_called(&self, name: &str) -> Result<NodeId, NotOneMember> {
        let is_called = |entry: &NodeEntry| {
            let Addresses { peer, redis, http, redis_cluster, name: own } = &entry.addresses;
            !name.is_empty() && [peer, redis, http, redis_cluster, own].iter().any(|known| *known == name)
        };
        let is_id = name.len() >= SHORT_ID_DIGITS && !self.nodes.values().any(is_called);
        let is_meant = |(id, entry): &(&NodeId, &NodeEntry)| {
            is_called(entry) || is_id && id.to_string().starts_with(name)
        };
        let mut meant = self.nodes.iter().filter(is_meant);
        match (meant.next(), meant.next()) {
            (Some((id, _)), None) => Ok(*id),
            (None, _) => Err(NotOneMember::Unknown(name.to_owned())),
            _ => Err(NotOneMember::Several(name.to_owned())),
        }
    }

    /// The nodes that hold a partition of a bucket, in preference order; empty if there is no such bucket.
    ///
    /// While the partition moves, these are the nodes it moves from.
    #[must_use]
    pub fn replicas(&self, bucket: BucketId, partition: PartitionId) -> &[Replica] {
        self.holders(bucket, partition).map_or(&[], |holders| holders.replicas.as_slice())
    }

    /// The holders of a bucket's partition, and its move if there is one. In a strong bucket, they are those of its shard.
    #[must_use]
    pub fn holders(&self, bucket: BucketId, partition: PartitionId) -> Option<&Holders> {
        let entry = self.buckets.get(&bucket)?;
        let partition = entry
            .policy
            .shards
            .map_or(partition, |shards| self.home(bucket, partition.start(self.bits).shard(shards), shards));
        self.holders_in(entry.table(bucket), partition)
    }

    /// The holders of a partition in a table.
    #[must_use]
    pub fn holders_in(&self, table: TableId, partition: PartitionId) -> Option<&Holders> {
        self.tables.get(&table)?.get(partition.index())
    }

    /// The partitions that move, by table.
    pub fn moves(&self) -> impl Iterator<Item = (MoveId, &Holders)> {
        self.tables.iter().flat_map(|(id, table)| table::moves(*id, table))
    }

    /// Each node's share; partitions that move count for the nodes that they move to.
    #[must_use]
    pub fn load(&self) -> BTreeMap<NodeId, NodeLoad> {
        let mut load: BTreeMap<NodeId, NodeLoad> =
            self.nodes.keys().map(|node| (*node, NodeLoad::default())).collect();
        for holders in self.tables.values().flatten() {
            for (place, replica) in holders.target().iter().enumerate() {
                let node = load.entry(replica.node).or_default();
                node.replicas += 1;
                node.primaries += u32::from(place == 0);
            }
        }
        load
    }
}

#[cfg(test)]
pub(crate) mod tests;
