//! The parts of a running node, and its own metrics.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::channels::Channels;
use parking_lot::{Mutex, RwLock};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use slipring_accounts::Accounts;
use slipring_bootstrap::Bootstrap;
use slipring_clients::Quotas;
use slipring_model::{Moment, Space};
use slipring_raft_host::Shards;
use slipring_repair::{HeldPartitions, Repair};
use slipring_requests::{Copies, LocalNode, Ranges, Requests};
use slipring_ring::{Author, Backups};

use crate::added_metrics::AddedMetrics;
use crate::application::Application;
use crate::bucket_figures::{self, ArchivedLogs, Sources};
use crate::cluster_settings::EffectiveSettings;
use crate::liveness::Silences;
use crate::move_progress::MoveTracker;
use crate::service_table::ServiceTable;
use crate::settings::Settings;
use crate::write_observers::WriteObservers;

/// The number of this release.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A node that belongs to its cluster: one field for each part.
pub(crate) struct Running {
    pub(crate) local: LocalNode,
    pub(crate) settings: Settings,
    pub(crate) cluster_settings: EffectiveSettings,
    pub(crate) services: ServiceTable,
    pub(crate) requests: Arc<Requests>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) ranges: Arc<Ranges>,
    pub(crate) repair: Arc<Repair>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) distinct_times: crate::distinct_times::DistinctTimes,
    pub(crate) channels: Arc<Channels>,
    pub(crate) held: Arc<HeldPartitions>,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) silences: Mutex<Silences>,
    /// The reason why an application keeps an overdue member. Only the leader of the layout group asks them.
    pub(crate) objection: Mutex<Option<String>>,
    pub(crate) move_tracker: MoveTracker,
    pub(crate) archived_logs: Mutex<Option<ArchivedLogs>>,
    /// The last flush that this node has proposed for the history.
    pub(crate) last_flush: Mutex<Option<Author>>,
    /// The reason why the stores of the former node stay.
    pub(crate) former_alert: Mutex<Option<String>>,
    /// Whether the data directory is a copy, and the whole cluster may be one.
    pub(crate) is_unconfirmed_copy: AtomicBool,
    /// Whether its data directory is encrypted.
    pub(crate) has_disk_key: AtomicBool,
    pub(crate) departure: Mutex<Departure>,
    pub(crate) accounts: Accounts,
    pub(crate) added_metrics: AddedMetrics,
    pub(crate) write_observers: WriteObservers,
    pub(crate) applications: RwLock<Vec<Weak<dyn Application>>>,
    pub(crate) metrics: NodeMetrics,
    /// Held while a request creates the own bucket of a service.
    pub(crate) creating: tokio::sync::Mutex<()>,
    /// Whether the shutdown has begun.
    pub(crate) stopping: tokio::sync::watch::Sender<bool>,
}

/// How far a node has come that leaves its cluster by its own wish.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Departure {
    #[default]
    Unplanned,
    /// It must stay a member for its clients.
    Serving,
    /// It may be removed.
    Ready,
}

/// The registry of all metrics, and the gauges of the node itself.
pub(crate) struct NodeMetrics {
    registry: Registry,
    pub(crate) epoch: Gauge,
    pub(crate) partitions: Gauge,
    pub(crate) reconciler_waits: Gauge,
    rivals: Gauge,
    failed_logins: Counter,
    is_open: Gauge,
    is_ready: Gauge,
    is_disk_hung: Gauge,
    pub(crate) lacks_tls: Gauge,
    disk: [Gauge; 3],
    memory: [Gauge; 3],
}

impl NodeMetrics {
    /// Adds the node's own gauges to the registry, in which every part already has its counters.
    pub(crate) fn new(mut registry: Registry) -> Self {
        let mut gauge = |name: &str, help: &str| {
            let gauge = Gauge::default();
            registry.register(name, help, gauge.clone());
            gauge
        };
        let epoch = gauge("layout_epoch", "The epoch of the layout with which this node works");
        let partitions = gauge("layout_partitions", "The number of partitions of the ring");
        let disk = [
            gauge("disk_room", "The writes that the disk accepts: 0 all, 1 only deletions, 2 none"),
            gauge("disk_free_bytes", "Free bytes on the disk"),
            gauge("disk_reserve_bytes", "With fewer free bytes than this, the disk accepts only deletions"),
        ];
        let memory = [
            gauge("memory_room", "The writes that the buckets in memory accept: 0 all, 1 none that grow"),
            gauge("memory_used_bytes", "Bytes that the buckets in memory use"),
            gauge("memory_limit_bytes", "The limit for these bytes; 0 for no limit"),
        ];
        let is_open =
            gauge("clients_need_no_login", "Whether clients may do everything without a login: 0 or 1");
        let lacks_tls = gauge("clients_lack_tls", "Whether clients of other machines have no TLS: 0 or 1");
        let is_ready = gauge("ready", "Whether the node is ready for clients, as /readyz says: 0 or 1");
        let is_disk_hung = gauge("disk_hung", "Whether the disk hangs: 0 or 1");
        let reconciler_waits = gauge(
            "reconciler_waits",
            "Obstacles to moves or to a replacement that need an operator, on the leader of the layout group",
        );
        let rivals =
            gauge("rival_clusters", "Other clusters that dial this node, or answer at its join addresses");
        let failed_logins = Counter::default();
        let help = "Logins of clients with a wrong name, password or token";
        registry.register("failed_logins", help, failed_logins.clone());
        // A gauge, because Prometheus' classic text format does not have the type `info`.
        let build_info = Family::<[(&str, &str); 1], Gauge>::default();
        build_info.get_or_create(&[("version", VERSION)]).set(1);
        registry.register(
            "build_info",
            "Always 1. The label is the number of the node's release",
            build_info,
        );
        slipring_transport::PeerIncident::register(&mut registry);
        slipring_discovery::SourceIncident::register(&mut registry);
        Self {
            registry,
            epoch,
            partitions,
            reconciler_waits,
            rivals,
            failed_logins,
            is_open,
            is_ready,
            is_disk_hung,
            lacks_tls,
            disk,
            memory,
        }
    }

    fn set_spaces(&self, disk: &Space, memory: &Space) {
        let set = |gauges: &[Gauge; 3], values: [u64; 3]| {
            for (gauge, value) in gauges.iter().zip(values) {
                gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
            }
        };
        set(&self.disk, [disk.room as u64, disk.free, disk.reserve]);
        set(&self.memory, [memory.room as u64, memory.used, memory.limit]);
    }
}

impl Running {
    /// The number of requests that have no answer yet.
    pub(crate) fn in_flight(&self) -> usize {
        self.requests.in_flight() + self.shards.in_flight()
    }

    /// This node's part of the figures of each bucket.
    pub(crate) fn measure_buckets(&self) -> Vec<bucket_figures::Measured> {
        let archived_logs = self.archived_logs.lock().clone();
        Sources { local: &self.local, shards: &self.shards, archived_logs }.measure()
    }

    /// Waits until all requests have their answers, but no longer than until `deadline`.
    pub(crate) async fn finish_requests(&self, deadline: Moment) {
        while self.in_flight() > 0 && self.local.now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Updates the counters of logins, quotas and channels.
    fn count_clients(&self) {
        let set = |name, help, count| self.added_metrics.set_counter(name, help, count);
        set("busy_logins", "Logins refused because too many others waited", self.accounts.busy_logins());
        let (seats, requests) = self.requests.quotas.as_ref().map(Quotas::refusals).unwrap_or_default();
        set(
            "user_connections_refused",
            "Connections and requests refused because of user_connections",
            seats,
        );
        set("user_requests_refused", "Requests refused because of user_rate", requests);
        for (name, help, count) in self.channels.counters() {
            set(name, help, count);
        }
    }

    pub(crate) fn backup_damage(&self) -> Counter {
        self.added_metrics.get(
            "backup_damage",
            "Times that a backup through this node has found a damaged file in its target",
        )
    }

    /// Updates the gauges of backups. All nodes have the same ones, from the layout.
    fn measure_backups(&self, backups: &Backups) {
        let set =
            |name, help, value: u64| self.added_metrics.get::<Gauge>(name, help).set(value.cast_signed());
        // An alert on the increase needs the series before the first damage.
        self.backup_damage();
        let last_ms = backups.last.as_ref().map(|last| last.started_ms);
        let schedule = backups.schedule.as_ref();
        let since_ms = schedule.map_or(last_ms, |schedule| backups.scheduled_ms.or(Some(schedule.since_ms)));
        let age_ms = since_ms.map_or(0, |since| self.local.peering.time.agreed_ms().saturating_sub(since));
        set(
            "backup_age_seconds",
            "Time since the start of the last good backup; with a schedule, of the last one to its target, or since it was set",
            age_ms / 1_000,
        );
        set(
            "backup_last_timestamp_seconds",
            "Unix time of the start of the last good backup; 0 without one",
            last_ms.unwrap_or(0) / 1_000,
        );
        set(
            "backup_interval_seconds",
            "Interval of the schedule of backups; 0 without one",
            schedule.map_or(0, |schedule| schedule.every_ms / 1_000),
        );
        set("backup_failing", "1 if the last scheduled backup has failed", backups.failure.is_some().into());
        set(
            "restores_unfinished",
            "Buckets that a restore has begun to fill, and has not finished",
            backups.restores.len() as u64,
        );
    }

    /// All metrics in Prometheus' text format.
    pub(crate) fn metrics_text(&self) -> String {
        let peering = &self.local.peering;
        let view = self.local.view();
        let peers = view.layout.nodes().keys().filter(|node| **node != self.local.me);
        let connected = peers.filter(|node| peering.is_reachable(**node)).count();
        peering.metrics.refresh(connected, &peering.gossip, &peering.time.judgement());
        self.shards.refresh_metrics();
        self.requests.metrics.refresh(self.in_flight(), &self.requests.clients);
        self.repair.refresh_metrics();
        let (disk, memory) = self.local.stores.spaces();
        self.metrics.set_spaces(&disk, &memory);
        self.metrics.failed_logins.inner().store(self.accounts.failed_logins(), Relaxed);
        self.metrics.is_open.set(self.accounts.are_open().into());
        self.metrics.is_ready.set(self.check_ready().is_ok().into());
        self.metrics.rivals.set(self.bootstrap.rival_alerts().len() as i64);
        self.metrics.is_disk_hung.set(peering.stalls.is_disk_hung().into());
        let mut text = String::new();
        self.count_clients();
        self.measure_backups(view.layout.backups());
        self.added_metrics.write(&mut text);
        bucket_figures::write_metrics(self.measure_buckets(), &mut text);
        encode(&mut text, &self.metrics.registry).expect("writing to a string does not fail");
        text
    }
}
