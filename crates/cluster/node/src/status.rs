//! The status of a node and its cluster, for people and for tools.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{ClusterId, Moment, NodeId, PartitionId, Versions};
use slipring_peering::{GossipStatus, MemberStatus};
use slipring_repair::Wholeness;
use slipring_replica::View;
use slipring_ring::{Addresses, Layout, NodeState};
use slipring_tasks::{Boxed, join_all};
use slipring_wire::{BucketFigures, GroupPlace, OwnLoad, OwnShard, OwnStatus};

use crate::bucket_figures;
use crate::cluster_settings::disagreements;
use crate::move_progress::MoveProgress;
use crate::running::{Departure, Running, VERSION};
use crate::shard_status::{ShardReports, ShardStatus, StrongBucketStatus, add_held_splits};

/// The time that a peer has to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The delays before a member is asked again whether its replicas have applied what their leaders had committed.
const CATCH_UP_DELAYS_MS: [u64; 3] = [10, 100, 200];

/// The state of a cluster, as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The cluster.
    pub cluster: ClusterId,
    /// The reporting node.
    pub node: NodeId,
    /// The number of its release.
    pub version: String,
    /// The epoch of its layout.
    pub epoch: u64,
    /// The newest protocol version that every member supports.
    #[serde(default)]
    pub level: u8,
    /// The number of partitions of the ring.
    pub partitions: u16,
    /// All members.
    pub nodes: Vec<NodeStatus>,
    /// All buckets.
    pub buckets: Vec<BucketStatus>,
    /// The number of partitions that are moving or wait for that, over all tables.
    pub moving: u64,
    /// The number of partitions with fewer replicas than their bucket asks for, over all buckets.
    pub under_replicated: u64,
    /// The layout group.
    #[serde(flatten)]
    pub layout_group: LayoutGroupStatus,
    /// The gossip counters of the reporting node. `None` if it has no cluster key.
    #[serde(default)]
    pub gossip: Option<GossipStatus>,
    /// Whether enough clocks agree to set times to live, according to the reporting node.
    pub clocks_agree: bool,
    /// Whether one node may be stopped now, according to the reporting node.
    #[serde(rename = "wholeness")]
    pub stop_advice: StopAdvice,
    /// Whether clients of the reporting node need no login, and may do everything.
    #[serde(default)]
    pub is_open: bool,
    /// The reason why the reporting node answers no client. Either another running cluster lists its address, or a
    /// member reports that the cluster continues without it.
    #[serde(default)]
    pub rival: Option<String>,
    /// The obstacles to moves and to the replacement of nodes.
    pub waits: Vec<WaitStatus>,
    /// Other matters that need an operator, from all members.
    pub alerts: Vec<String>,
    /// Estimates, while partitions move.
    pub move_progress: Option<MoveProgress>,
    /// The node that has reserved the next stop.
    pub reserved_stop: Option<NodeId>,
}

/// Something that the cluster waits for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WaitStatus {
    /// The obstacle, as a sentence for people.
    pub reason: String,
    /// The command that ends the wait, if there is one.
    pub remedy: Option<String>,
}

/// The layout group, as the reporting node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LayoutGroupStatus {
    /// The leader of the layout group, if it is known.
    pub layout_leader: Option<NodeId>,
    /// The voters of the layout group, as far as the reporting node knows.
    #[serde(default)]
    pub layout_voters: Vec<NodeId>,
}

/// One member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The id of the member.
    pub id: NodeId,
    /// Its addresses.
    pub addresses: Addresses,
    /// Its zone.
    pub zone: String,
    /// Its share of the data, relative to the others.
    pub weight: u32,
    /// Its state, which decides whether it holds data.
    pub state: NodeState,
    /// The incarnation of its latest start to which the cluster has agreed.
    pub incarnation: u64,
    /// The protocol versions that it supported at that start.
    #[serde(default)]
    pub versions: Versions,
    /// The number of its release, if it has answered.
    pub version: Option<String>,
    /// The version of each of its services, if it has listed them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<BTreeMap<String, u32>>,
    /// Whether the reporting node can reach it.
    pub is_connected: bool,
    /// Its state according to gossip on the reporting node. `None` for the reporting node itself, and without gossip.
    #[serde(default)]
    pub seen: Option<MemberStatus>,
    /// The milliseconds by which its clock is ahead of the agreed time, from a recent reading by the reporting node.
    #[serde(default)]
    pub clock_ahead_ms: Option<i64>,
    /// Its own report, if it could be reached.
    pub own: Option<OwnStatus>,
}

/// One bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BucketStatus {
    /// Its number, as the argument of `SELECT` on the Redis port.
    pub number: u32,
    /// Its name.
    pub name: String,
    /// Its policy.
    pub policy: slipring_model::BucketPolicy,
    /// The number of copies that every key has now. It is lower than in the policy while the cluster is small or new
    /// copies are being made.
    pub copies: u8,
    /// The number of copies that it asks for in a cluster of this size.
    pub wanted_copies: usize,
    /// Its size and its use, over the nodes that have answered. Null while a node of an earlier release runs.
    #[serde(default)]
    pub figures: Option<BucketFigures>,
    /// The shards of a strong bucket.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<ShardStatus>,
    /// The load and the growth of a strong bucket.
    #[serde(flatten)]
    pub strong: Option<StrongBucketStatus>,
}

/// The consequences of stopping one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StopAdvice {
    /// Whether the cluster has all copies that it can have.
    #[serde(flatten)]
    pub wholeness: Wholeness,
    /// The buckets whose reads or writes need every copy. They fail while a node is stopped, even in a whole cluster.
    pub outage: Vec<String>,
}

impl StopAdvice {
    fn of(wholeness: Wholeness, buckets: &[BucketStatus], layout: &Layout) -> Self {
        let needs_every_copy = |bucket: &&BucketStatus| {
            let quorum = bucket.policy.quorum(bucket.copies);
            quorum.r.max(quorum.w) >= quorum.n
        };
        let mut outage: Vec<String> =
            buckets.iter().filter(needs_every_copy).map(|bucket| bucket.name.clone()).collect();
        // A bucket also fails with the only member that runs its service.
        for (entry, _) in layout.partly_served_buckets(|_| true).filter(|(_, serving)| *serving == 1) {
            let name = entry.name.to_string();
            if !outage.contains(&name) {
                outage.push(name);
            }
        }
        Self { wholeness, outage }
    }

    /// Whether a node may be stopped. With `is_strict`, every bucket must also stay available.
    #[must_use]
    pub fn allows_stop(&self, is_strict: bool) -> bool {
        self.wholeness.is_whole && (!is_strict || self.outage.is_empty())
    }
}

impl Status {
    /// Whether a stop must leave every bucket available, unless the operator decides otherwise. Nobody expects that of a single
    /// node.
    #[must_use]
    pub fn is_strict_by_default(&self) -> bool {
        self.nodes.len() > 1
    }
}

/// The alerts of all members, each once.
fn alerts_of(reports: &[Option<OwnStatus>]) -> Vec<String> {
    let mut alerts = Vec::new();
    for alert in reports.iter().flatten().flat_map(|own| &own.alerts) {
        if !alerts.contains(alert) {
            alerts.push(alert.clone());
        }
    }
    alerts
}

/// The alerts for buckets that are nearly full, one for each limit.
fn full_buckets(buckets: &[BucketStatus]) -> Vec<String> {
    let mut alerts = Vec::new();
    let mut limits = Vec::new();
    for BucketStatus { name, policy, figures, .. } in buckets {
        let limit = policy.size_limit();
        if let Some(figures) = figures
            && !limits.iter().any(|earlier| limit.is_shared_with(*earlier))
        {
            alerts.extend(bucket_figures::full_alert(name, limit, figures));
            limits.push(limit);
        }
    }
    alerts
}

fn buckets_of(view: &View, members: &[Option<OwnStatus>], reports: &ShardReports<'_>) -> Vec<BucketStatus> {
    let mut buckets = Vec::new();
    for (&id, entry) in view.layout.visible_buckets() {
        let Some(bucket) = view.bucket(id) else { continue };
        let shards = reports.shards(id, &entry.policy);
        buckets.push(BucketStatus {
            number: view.layout.databases().number_of(bucket.bucket.id),
            name: bucket.bucket.name.to_string(),
            policy: entry.policy.clone(),
            copies: bucket.places.iter().map(|place| place.quorum.n).min().unwrap_or(0),
            wanted_copies: view.layout.wanted_copies(&entry.policy),
            figures: bucket_figures::total(id, members),
            strong: reports.strong_bucket(&view.layout, id, &shards),
            shards,
        });
    }
    buckets
}

fn services_of(layout: &Layout, node: NodeId) -> Option<BTreeMap<String, u32>> {
    let listed = layout.services_of(node)?.iter();
    Some(listed.map(|(name, versions)| (name.clone(), versions.version)).collect())
}

impl Running {
    /// The state of the cluster as this node sees it. Each member reports its own part.
    pub(crate) fn status(&self) -> Boxed<'_, Status> {
        Boxed::new(async move {
            let (local, peering) = (&self.local, &self.local.peering);
            let view = local.view();
            let (reports, decision, move_progress) = tokio::join!(
                self.reports(view.layout.nodes().keys().copied().collect()),
                self.decide(&view),
                self.move_tracker.progress(local, &self.ranges, &self.shards),
            );
            let group = local.routing.group().status();
            let told = view.layout.nodes().keys().copied().zip(&reports).collect();
            let wholeness =
                Wholeness::judged_by(Some(local.me), &decision.voters, &view.layout, &told, &group);
            let mut buckets = buckets_of(&view, &reports, &ShardReports::of(&told));
            add_held_splits(&self.shards, &view.layout, &mut buckets).await;
            let mut alerts = alerts_of(&reports);
            alerts.extend(disagreements(told.iter().filter_map(|(node, own)| Some((*node, own.as_ref()?)))));
            alerts.extend(full_buckets(&buckets));
            let waits = decision
                .waits
                .iter()
                .map(|wait| WaitStatus { reason: wait.to_string(), remedy: wait.remedy() });
            let (now, clocks) = (local.now(), peering.time.judgement());
            let nodes = view.layout.nodes().iter().zip(reports).map(|((id, entry), own)| NodeStatus {
                id: *id,
                addresses: entry.addresses.clone(),
                zone: entry.role.zone.clone(),
                weight: entry.role.weight,
                state: entry.role.state,
                incarnation: entry.incarnation,
                versions: entry.versions,
                version: own.as_ref().and_then(|own| own.version.clone()),
                services: services_of(&view.layout, *id),
                is_connected: peering.is_reachable(*id),
                seen: peering.gossip.member(*id, now),
                clock_ahead_ms: clocks.ahead_ms.get(id).copied(),
                // The buckets have the sums of these parts.
                own: own.map(|own| OwnStatus { buckets: BTreeMap::new(), ..own }),
            });
            Status {
                cluster: view.layout.cluster(),
                node: local.me,
                version: VERSION.to_owned(),
                epoch: view.epoch(),
                level: view.layout.level(),
                partitions: view.layout.partition_count(),
                nodes: nodes.collect(),
                stop_advice: StopAdvice::of(wholeness, &buckets, &view.layout),
                buckets,
                moving: (view.layout.moves().count() + view.layout.deferral().partitions) as u64,
                under_replicated: view.layout.under_replicated() as u64,
                layout_group: LayoutGroupStatus {
                    layout_leader: group.deciding(),
                    layout_voters: group.voters,
                },
                gossip: peering.gossip.status(),
                is_open: self.accounts.are_open(),
                rival: peering.dispute(),
                clocks_agree: clocks.is_agreed,
                waits: waits.collect(),
                alerts,
                move_progress,
                reserved_stop: view.layout.reserved_stop(),
            }
        })
    }

    /// The reports of these members. Under load a follower is always a little behind its leader. So one that is behind gets a moment,
    /// and its new state is compared with the leader's first report.
    async fn reports(&self, members: Vec<NodeId>) -> Vec<Option<OwnStatus>> {
        let mut reports = join_all(members.iter().map(|node| self.status_of(*node))).await;
        let mut commits = BTreeMap::new();
        for (node, report) in members.iter().zip(&reports) {
            let shards = report.iter().flat_map(|report| &report.shards);
            let led = shards.filter(|shard| shard.leader == Some(*node));
            commits.extend(led.map(|shard| ((shard.bucket, shard.shard), shard.commit)));
        }
        let is_behind = |shard: &OwnShard| {
            shard.is_whole
                && commits.get(&(shard.bucket, shard.shard)).is_some_and(|commit| shard.applied < *commit)
        };
        let catch_up = async |(node, report): (&NodeId, &mut Option<OwnStatus>)| {
            let Some(own) = report else { return };
            for delay_ms in CATCH_UP_DELAYS_MS {
                if !own.shards.iter().any(is_behind) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                let Some(later) = self.status_of(*node).await else { return };
                for shard in &mut own.shards {
                    let is_same = |new: &&OwnShard| (new.bucket, new.shard) == (shard.bucket, shard.shard);
                    if let Some(new) = later.shards.iter().find(is_same) {
                        shard.applied = new.applied;
                    }
                }
            }
        };
        join_all(members.iter().zip(&mut reports).map(catch_up)).await;
        reports
    }

    pub(crate) async fn status_of(&self, node: NodeId) -> Option<OwnStatus> {
        if node == self.local.me {
            return Some(self.own_status());
        }
        self.local.peering.status_of(node, STATUS_TIMEOUT).await
    }

    fn own_alerts(&self) -> Vec<String> {
        let mut alerts = self.bootstrap.rival_alerts();
        alerts.extend(self.repair.global().alerts());
        alerts.extend(self.objection.lock().clone());
        alerts.extend(self.service_alerts());
        alerts.extend(self.former_alert.lock().clone());
        let differences = self.cluster_settings.differences(&self.local.view().layout);
        alerts.extend(
            differences.iter().map(|difference| format!("node {} {difference}", self.local.me.short())),
        );
        alerts
    }

    fn own_status(&self) -> OwnStatus {
        let alerts = self.own_alerts();
        let has_clients = *self.departure.lock() == Departure::Serving;
        let local = &self.local;
        let view = local.view();
        let places = || view.buckets().flat_map(|bucket| bucket.places.iter());
        let held = places().filter(|place| place.members().any(|node| node == local.me)).count();
        let primaries = places().filter(|place| place.replicas.first() == Some(&local.me)).count();
        let now_ms = local.peering.time.agreed_ms();
        let keys = view.layout.visible_buckets().filter_map(|(id, _)| view.bucket(*id)).map(|bucket| {
            // A thread that waits for a hung disk holds its partition.
            if local.peering.stalls.is_disk_hung() {
                return bucket.bucket.keys_roughly();
            }
            let live = |partition| bucket.bucket.live(PartitionId(partition), view.bits, now_ms);
            (0..view.layout.partition_count()).map(live).sum::<u64>()
        });
        let (disk, memory) = local.stores.spaces();
        let group = local.routing.group().status();
        let applied = group.applied.map(|entry| entry.index);
        let mut hints = self.repair.hints();
        let mut cautions: Vec<String> =
            self.applications().iter().flat_map(|application| application.cautions()).collect();
        cautions.extend(self.shards.migrations());
        if let shards @ 1.. = self.shards.in_doubt() {
            cautions.push(format!(
                "node {} may lack writes that it has acknowledged, after a power failure or because its directory is a copy. So {shards} \
                 of its shards elect a leader only when their other replicas answer: start the nodes that are down",
                local.me.short()
            ));
        }
        if local.peering.starts.may_lack_writes() {
            cautions.push(format!(
                "node {} runs from a copy of its directory, and counts for no read until it has caught up with all other replicas",
                local.me.short()
            ));
        }
        for known in view.buckets() {
            if let held @ 1.. = self.repair.held_keys(known.bucket.id) {
                hints += held;
                cautions.push(format!(
                    "node {} holds {held} keys of the bucket {} as a stand-in",
                    local.me.short(),
                    known.bucket.name
                ));
            }
        }
        OwnStatus {
            epoch: view.epoch(),
            replicas: held as u64,
            primaries: primaries as u64,
            keys: keys.sum(),
            hints,
            in_flight: self.in_flight() as u64,
            requests: self.requests.metrics.count(),
            is_agreed: Some(local.peering.is_agreed()),
            disk_fault: self.repair.disk_fault(),
            out_of_step: self.repair.out_of_step(),
            group: Some(GroupPlace { leader: group.deciding(), term: group.ballot.term, applied }),
            shards: self.shards.own(),
            tombstones: self.repair.purge().waiting(),
            purge_waits_for: self.repair.purge().waits_for(),
            lags: self.repair.global().lags(),
            load: Some(self.own_load()),
            cautions,
            disk,
            memory,
            lacks_tls: self.metrics.lacks_tls.get() != 0,
            version: Some(VERSION.to_owned()),
            alerts,
            has_clients,
            shard_loads: self.shards.loads(),
            settings: self.cluster_settings.unstored(&view.layout),
            is_copy: self.is_unconfirmed_copy.load(Ordering::Acquire),
            may_lack_writes: local.peering.starts.may_lack_writes(),
            buckets: self.measure_buckets().into_iter().map(|bucket| (bucket.id.0, bucket.figures)).collect(),
        }
    }

    pub(crate) fn own_load(&self) -> OwnLoad {
        self.requests.metrics.load(self.local.now().since(Moment::default()).as_millis() as u64)
    }

    pub(crate) fn own_status_json(&self) -> Bytes {
        serde_json::to_vec(&self.own_status()).expect("a status is plain data").into()
    }
}
