//! The status of a node and its cluster, for people and for tools.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use slipring_model::{ClusterId, Moment, NodeId, PartitionId, Versions};
use slipring_peering::{GossipStatus, MemberStatus};
use slipring_repair::Wholeness;
use slipring_ring::reconciler::Wait;
use slipring_ring::{Addresses, Layout, NodeState};
use slipring_tasks::Boxed;
use slipring_wire::{GroupPlace, OwnLoad, OwnShard, OwnStatus, StatusReport};

use crate::move_progress::MoveProgress;
use crate::running::{Departure, Running, VERSION};
use crate::shard_status::{self, Growth, ShardLoads, ShardStatus};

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
    /// The number of partitions that are moving, over all tables.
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
    #[serde(default)]
    pub wholeness: Wholeness,
    /// Whether clients of the reporting node need no login, and may do everything.
    #[serde(default)]
    pub is_open: bool,
    /// The reason why the reporting node answers no client. Either another running cluster lists its address, or a
    /// member reports that the cluster continues without it.
    #[serde(default)]
    pub rival: Option<String>,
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
    /// The shards of a strong bucket.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<ShardStatus>,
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
    /// The advice for a cluster in this state.
    #[must_use]
    pub fn of(status: &Status) -> Self {
        let needs_every_copy = |bucket: &&BucketStatus| {
            let quorum = bucket.policy.quorum(bucket.copies);
            quorum.r.max(quorum.w) >= quorum.n
        };
        let outage = status.buckets.iter().filter(needs_every_copy).map(|bucket| bucket.name.clone());
        Self { wholeness: status.wholeness.clone(), outage: outage.collect() }
    }

    /// As [`StopAdvice::of`], with the buckets that depend on one member for their service.
    pub(crate) fn with_services(status: &Status, layout: &Layout) -> Self {
        let mut advice = Self::of(status);
        for (entry, _) in layout.partly_served_buckets(|_| true).filter(|(_, serving)| *serving == 1) {
            let name = entry.name.to_string();
            if !advice.outage.contains(&name) {
                advice.outage.push(name);
            }
        }
        advice
    }

    /// Whether a node may be stopped. With `is_strict`, every bucket must also stay available.
    #[must_use]
    pub fn allows_stop(&self, is_strict: bool) -> bool {
        self.wholeness.is_whole && (!is_strict || self.outage.is_empty())
    }
}

/// A [`Status`] with the release numbers, for which that frozen struct has no fields.
pub(crate) struct VersionedStatus {
    pub(crate) status: Status,
    /// Lacks the members that did not answer, or that run a release before 0.1.3.
    versions: BTreeMap<NodeId, String>,
    /// The copies that each bucket asks for in a cluster of this size.
    wanted_copies: Vec<usize>,
    advice: StopAdvice,
    waits: Vec<Wait>,
    /// The alerts of all members, each once.
    alerts: Vec<String>,
    move_progress: Option<MoveProgress>,
    reserved_stop: Option<NodeId>,
    /// The version of each service, for the members that have listed theirs.
    services: BTreeMap<NodeId, BTreeMap<String, u32>>,
    loads: ShardLoads,
    growth: Growth,
}

impl VersionedStatus {
    /// The status as JSON, with a `version` for the reporting node and for each member, and with the [`StopAdvice`].
    pub(crate) fn to_json(&self) -> Value {
        let mut json = serde_json::to_value(&self.status).expect("a status is plain data");
        let wholeness = json.get_mut("wholeness").expect("a status has its wholeness");
        *wholeness = serde_json::to_value(&self.advice).expect("advice is plain data");
        // The command line of release 0.1.3 refuses a policy with a field that it does not know.
        for bucket in json.get_mut("buckets").and_then(Value::as_array_mut).into_iter().flatten() {
            for name in ["reads", "eviction", "limit_scope"] {
                if let Some(fields) = bucket.as_object_mut()
                    && let Some(value) =
                        fields.get_mut("policy").and_then(|policy| policy.as_object_mut()?.remove(name))
                {
                    fields.insert(name.to_owned(), value);
                }
            }
        }
        let set_version = |object: &mut Value, node: NodeId| {
            let fields = object.as_object_mut().expect("a struct becomes an object");
            fields.insert("version".to_owned(), self.versions.get(&node).cloned().into());
        };
        set_version(&mut json, self.status.node);
        let members = json.get_mut("nodes").and_then(Value::as_array_mut).expect("a status lists its nodes");
        for (object, member) in members.iter_mut().zip(&self.status.nodes) {
            set_version(object, member.id);
            if let Some((fields, services)) = object.as_object_mut().zip(self.services.get(&member.id)) {
                fields.insert("services".to_owned(), json!(services));
            }
        }
        let buckets =
            json.get_mut("buckets").and_then(Value::as_array_mut).expect("a status lists its buckets");
        for (fields, wanted) in buckets.iter_mut().filter_map(Value::as_object_mut).zip(&self.wanted_copies) {
            fields.insert("wanted_copies".to_owned(), (*wanted).into());
        }
        for (object, bucket) in buckets.iter_mut().zip(&self.status.buckets) {
            self.loads.describe(bucket.number, object);
            self.growth.describe(bucket.number, object);
        }
        let waits =
            self.waits.iter().map(|wait| json!({ "reason": wait.to_string(), "remedy": wait.remedy() }));
        let fields = json.as_object_mut().expect("a struct becomes an object");
        fields.insert("waits".to_owned(), waits.collect());
        fields.insert("alerts".to_owned(), json!(self.alerts));
        fields.insert("move_progress".to_owned(), json!(self.move_progress));
        fields.insert("reserved_stop".to_owned(), json!(self.reserved_stop));
        json
    }
}

impl Running {
    /// The state of the cluster as this node sees it. Each member reports its own part.
    pub(crate) fn versioned_status(&self) -> Boxed<'_, VersionedStatus> {
        Boxed::new(async move {
            let (local, peering) = (&self.local, &self.local.peering);
            let view = local.view();
            let (reports, decision, move_progress) = tokio::join!(
                self.reports(view.layout.nodes().keys().copied().collect()),
                self.decide(&view),
                self.move_tracker.progress(local, &self.ranges, &self.shards),
            );
            let mut alerts = Vec::new();
            let mut versions = BTreeMap::from([(local.me, VERSION.to_owned())]);
            let mut own = Vec::new();
            let mut loads = ShardLoads::default();
            for (node, report) in view.layout.nodes().keys().zip(reports) {
                if let Some(version) = report.as_ref().and_then(|report| report.version.clone()) {
                    versions.insert(*node, version);
                }
                for alert in report.iter().flat_map(|report| &report.alerts) {
                    if !alerts.contains(alert) {
                        alerts.push(alert.clone());
                    }
                }
                loads.add(&view.layout, report.iter().flat_map(|report| &report.shard_loads));
                own.push(report.map(|report| report.own));
            }
            let group = local.routing.group().status();
            let told = view.layout.nodes().keys().copied().zip(&own).collect();
            let wholeness =
                Wholeness::judged_by(Some(local.me), &decision.voters, &view.layout, &told, &group);
            let mut shards = shard_status::of_all(&view.layout, &told);
            let (now, clocks) = (local.now(), peering.time.judgement());
            let nodes = view.layout.nodes().iter().zip(own).map(|((id, entry), own)| NodeStatus {
                id: *id,
                addresses: entry.addresses.clone(),
                zone: entry.role.zone.clone(),
                weight: entry.role.weight,
                state: entry.role.state,
                incarnation: entry.incarnation,
                versions: entry.versions,
                is_connected: peering.is_reachable(*id),
                seen: peering.gossip.member(*id, now),
                clock_ahead_ms: clocks.ahead_ms.get(id).copied(),
                own,
            });
            let buckets =
                view.layout.visible_buckets().filter_map(|(id, entry)| Some((entry, view.bucket(*id)?))).map(
                    |(entry, bucket)| BucketStatus {
                        number: view.layout.databases().number_of(bucket.bucket.id),
                        name: bucket.bucket.name.to_string(),
                        policy: entry.policy.clone(),
                        copies: bucket.places.iter().map(|place| place.quorum.n).min().unwrap_or(0),
                        shards: shards.remove(&bucket.bucket.id).unwrap_or_default(),
                    },
                );
            let status = Status {
                cluster: view.layout.cluster(),
                node: local.me,
                epoch: view.epoch(),
                level: view.layout.level(),
                partitions: view.layout.partition_count(),
                nodes: nodes.collect(),
                buckets: buckets.collect(),
                moving: view.layout.moves().count() as u64,
                under_replicated: view.layout.under_replicated() as u64,
                layout_group: LayoutGroupStatus {
                    layout_leader: group.deciding(),
                    layout_voters: group.voters,
                },
                gossip: peering.gossip.status(),
                wholeness,
                is_open: self.accounts.are_open(),
                rival: peering.dispute(),
                clocks_agree: clocks.is_agreed,
            };
            let wanted_copies =
                status.buckets.iter().map(|bucket| view.layout.wanted_copies(&bucket.policy)).collect();
            let (waits, reserved_stop) = (decision.waits, view.layout.reserved_stop());
            let services = view.layout.nodes().keys().filter_map(|node| {
                let listed = view.layout.services_of(*node)?.iter();
                Some((*node, listed.map(|(name, versions)| (name.clone(), versions.version)).collect()))
            });
            let services = services.collect();
            VersionedStatus {
                growth: Growth::of(&view.layout, &status.buckets),
                advice: StopAdvice::with_services(&status, &view.layout),
                status,
                versions,
                wanted_copies,
                waits,
                alerts,
                move_progress,
                reserved_stop,
                services,
                loads,
            }
        })
    }

    /// The reports of these members. Under load a follower is always a little behind its leader. So one that is behind gets a moment,
    /// and its new state is compared with the leader's first report.
    async fn reports(&self, members: Vec<NodeId>) -> Vec<Option<StatusReport>> {
        let mut reports = join_all(members.iter().map(|node| self.status_of(*node))).await;
        let mut commits = BTreeMap::new();
        for (node, report) in members.iter().zip(&reports) {
            let shards = report.iter().flat_map(|report| &report.own.shards);
            let led = shards.filter(|shard| shard.leader == Some(*node));
            commits.extend(led.map(|shard| ((shard.bucket, shard.shard), shard.commit)));
        }
        let is_behind = |shard: &OwnShard| {
            shard.is_whole
                && commits.get(&(shard.bucket, shard.shard)).is_some_and(|commit| shard.applied < *commit)
        };
        let catch_up = async |(node, report): (&NodeId, &mut Option<StatusReport>)| {
            let Some(StatusReport { own, .. }) = report else { return };
            for delay_ms in CATCH_UP_DELAYS_MS {
                if !own.shards.iter().any(is_behind) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                let Some(later) = self.status_of(*node).await else { return };
                for shard in &mut own.shards {
                    let is_same = |new: &&OwnShard| (new.bucket, new.shard) == (shard.bucket, shard.shard);
                    if let Some(new) = later.own.shards.iter().find(is_same) {
                        shard.applied = new.applied;
                    }
                }
            }
        };
        join_all(members.iter().zip(&mut reports).map(catch_up)).await;
        reports
    }

    pub(crate) async fn status_of(&self, node: NodeId) -> Option<StatusReport> {
        if node == self.local.me {
            return Some(self.own_report());
        }
        self.local.peering.status_of(node, STATUS_TIMEOUT).await
    }

    fn own_report(&self) -> StatusReport {
        let mut alerts = self.bootstrap.rival_alerts();
        alerts.extend(self.repair.global().alerts());
        alerts.extend(self.objection.lock().clone());
        alerts.extend(self.service_alerts());
        let has_clients = *self.departure.lock() == Departure::Serving;
        StatusReport {
            own: self.own_status(),
            version: Some(VERSION.to_owned()),
            alerts,
            has_clients,
            shard_loads: self.shards.loads(),
        }
    }

    fn own_status(&self) -> OwnStatus {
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
                "node {} has lost power within a write, or its disk has damaged its last write. It may have acknowledged that, so {shards} \
                 of its shards elect a leader only when their other replicas answer: start the nodes that are down",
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
        }
    }

    pub(crate) fn own_load(&self) -> OwnLoad {
        self.requests.metrics.load(self.local.now().since(Moment::default()).as_millis() as u64)
    }

    pub(crate) fn own_status_json(&self) -> Bytes {
        serde_json::to_vec(&self.own_report()).expect("a status is plain data").into()
    }
}
