//! The world of a run: its hosts and their network, and the state that all phases share.
//!
//! The world starts and ends processes. `time` moves it, `faults` breaks it, `operator` and `recovery` do the work of
//! people, and `ledger` knows which data may be lost.

mod agenda;
mod orders;
mod outage;

use std::num::NonZeroU32;
use std::sync::Arc;

use slipring_layout_group::GroupStatus;
use slipring_node::Node;
use slipring_ring::Layout;

use crate::check::Observations;
use crate::check::shards::ShardViews;
use crate::guest::Guest;
use crate::host::Host;
use crate::journal::Journal;
use crate::ledger::Ledger;
use crate::network::Network;
use crate::workload::{Client, Workload};

pub(crate) use agenda::{Agenda, Aim, Event, Flapping, Rotation};
pub(crate) use orders::{Answer, Attempt, Orders};
pub(crate) use outage::Outage;

/// Counters of the nodes that show how faults have affected shards, and the name of each in a report.
const SHARD_EVENTS: [(&str, &str); 5] = [
    ("slipring_shard_repeats_total ", "writes repeated"),
    ("slipring_shard_repeats_found_total ", "repeated writes that had run"),
    ("slipring_shard_pages_fetched_total ", "pages fetched"),
    ("slipring_shard_logs_lost_total ", "logs lost"),
    ("slipring_shard_differences_total ", "ranges that differed"),
];

/// The state of a run.
pub(crate) struct World {
    pub(crate) seed: u64,
    /// How many hosts form the cluster; the others may join.
    pub(crate) founders: usize,
    /// How many hosts expect each other and found together; host 0 founds alone when absent.
    pub(crate) expected: Option<NonZeroU32>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) network: Arc<Network>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) workload: Arc<Workload>,
    /// The service and the clients that are at work instead of the built-in ones.
    pub(crate) guest: Option<Arc<dyn Guest>>,
    shard_count: Option<u8>,
    pub(crate) agenda: Agenda,
    pub(crate) ledger: Ledger,
    pub(crate) orders: Orders,
    pub(crate) outage: Outage,
    /// The layouts that hosts worked with, and their views of the layout group.
    pub(crate) observations: Observations,
    /// The states of the replicas of shards, as far as rules need them.
    pub(crate) shard_views: ShardViews,
    /// Whether a restored disk has given a shard two histories. The invariants of Raft do not hold then.
    pub(crate) has_two_histories: bool,
    /// How long clients rested because a host slept.
    pub(crate) rested_ms: u64,
}

/// The size of a world.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    /// How many hosts form the cluster.
    pub(crate) founders: usize,
    /// How many hosts there are with those that may join.
    pub(crate) hosts: usize,
}

impl World {
    pub(crate) fn new(seed: u64, size: Size, guest: Option<Arc<dyn Guest>>) -> Self {
        let Size { founders, hosts } = size;
        let journal = Arc::new(Journal::default());
        let host = |index| Host::new(index, seed, guest.clone(), Arc::clone(&journal));
        Self {
            seed,
            founders,
            expected: None,
            hosts: (0..hosts).map(host).collect(),
            network: Arc::new(Network::new(seed, hosts, Arc::clone(&journal))),
            workload: Arc::new(Workload::new(Arc::clone(&journal))),
            shard_count: guest.as_ref().and_then(|guest| guest.policy().shards),
            guest,
            journal,
            agenda: Agenda::default(),
            ledger: Ledger::new(founders, hosts),
            orders: Orders::default(),
            outage: Outage::default(),
            observations: Observations::default(),
            shard_views: ShardViews::default(),
            has_two_histories: false,
            rested_ms: 0,
        }
    }

    /// Lets an event happen `in_ms` milliseconds later.
    pub(crate) fn schedule(&mut self, in_ms: u64, event: Event) {
        self.agenda.add(self.journal.now_ms() + in_ms, event);
    }

    pub(crate) fn host(&mut self, index: usize) -> &mut Host {
        self.hosts.get_mut(index).expect("plans and loops stay within the hosts")
    }

    /// The number of shards, if the guest's bucket is strong. It follows the splits that any host has seen.
    pub(crate) fn shard_count(&self) -> Option<u8> {
        self.shard_count
    }

    pub(crate) fn note_shard_count(&mut self, count: u8) {
        if self.shard_count < Some(count) {
            self.journal.count("splits of shards", 1);
            self.shard_count = Some(count);
        }
    }

    /// Adds a node's counters about shards to the journal. They end with its process.
    pub(crate) fn count_shard_events(&self, host: usize) {
        let Some(node) = self.node(host).filter(|_| self.shard_count.is_some()) else { return };
        let metrics = node.metrics();
        for (metric, name) in SHARD_EVENTS {
            let values = metrics.lines().filter_map(|line| line.strip_prefix(metric));
            self.journal.count(name, values.filter_map(|value| value.parse::<u64>().ok()).sum());
        }
    }

    /// A host's node, when it is up.
    pub(crate) fn node(&self, host: usize) -> Option<Node> {
        self.hosts.get(host)?.node()
    }

    /// The hosts that are members, or are to be.
    pub(crate) fn members(&self) -> impl Iterator<Item = usize> + use<> {
        let members: Vec<usize> =
            (0..self.hosts.len()).filter(|host| !self.ledger.is_excluded(*host)).collect();
        members.into_iter()
    }

    /// The layout that each member works with, as far as it is up.
    pub(crate) fn layouts(&self) -> impl Iterator<Item = (usize, Arc<Layout>)> + '_ {
        self.members().filter_map(|host| Some((host, self.node(host)?.layout())))
    }

    /// The view that each member has of the layout group, as far as it is up.
    pub(crate) fn layout_groups(&self) -> impl Iterator<Item = GroupStatus> + '_ {
        self.members().filter_map(|host| Some(self.node(host)?.layout_group()))
    }

    /// A client on a host, when its node is up.
    pub(crate) fn client(&self, host: usize, name: &str) -> Option<Client> {
        let node = self.node(host)?;
        Some(Client::new(Arc::clone(&self.workload), node, format!("{name}-{host}"), self.seed))
    }

    /// Runs a task on a host for as long as its process lives.
    pub(crate) fn spawn_on(&mut self, host: usize, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(process) = &self.host(host).process {
            process.runtime.spawn(task);
        }
    }

    /// Starts a host's process if none is up.
    pub(crate) fn start(&mut self, host: usize) {
        if self.host(host).process.is_some() {
            return;
        }
        let is_founder = self.expected.is_none() && host == 0 && self.host(0).lives() == 0;
        let others = (0..self.founders).filter(|other| *other != host);
        let seeds =
            if is_founder { Vec::new() } else { others.map(|other| self.network.address(other)).collect() };
        self.start_with(host, seeds);
    }

    /// Starts the process of a host that has none, with these addresses to join.
    pub(crate) fn start_with(&mut self, host: usize, seeds: Vec<String>) {
        let expected = self.expected;
        self.ledger.repair_disk(host);
        let network = Arc::clone(&self.network);
        let host = self.host(host);
        host.disks.cells.fail_with(None);
        host.start(&network, seeds, expected);
        let (index, life) = (host.index, host.lives());
        self.journal.note(format_args!("host {index} starts, life {life}"));
    }

    /// Ends a host's process, if one is up. With `loses_power` the host loses its unsynced data.
    pub(crate) fn kill(&mut self, host: usize, loses_power: bool) {
        self.count_shard_events(host);
        let network = Arc::clone(&self.network);
        let killed = self.host(host);
        if killed.process.is_none() {
            return;
        }
        let lost = killed.kill(&network, loses_power);
        self.journal.note(format_args!("host {host} dies; {lost} records are lost"));
        self.journal.count("process deaths", 1);
        self.journal.count("records lost", lost as u64);
        let number = self.host(host).number();
        if loses_power {
            self.journal.count("power losses", 1);
            self.ledger.lose_unsynced(host);
            self.shard_views.lose_unsynced(number);
        } else if self.ledger.is_disk_failing(host) {
            // A replica stores its commit index after it has applied the entries. If that write fails, a leader commits them again.
            self.shard_views.lose_commit_index(number);
        }
    }

    /// Lets a paused process continue.
    pub(crate) fn resume(&mut self, host: usize) {
        self.host(host).is_paused = false;
        self.network.set_paused(host, false);
    }

    /// Ends a host's process and its membership.
    pub(crate) fn kill_for_good(&mut self, host: usize) {
        self.kill(host, false);
        self.ledger.exclude(host);
    }

    /// Ends the process of a host after its node has left the cluster.
    pub(crate) fn remove(&mut self, host: usize) {
        if self.ledger.exclude(host) {
            self.retire(host);
            self.journal.note(format_args!("host {host} has left"));
            self.journal.count("hosts that left", 1);
            self.kill(host, false);
        }
    }

    /// Enters in the ledger that a host's node never runs again.
    pub(crate) fn retire(&mut self, host: usize) {
        let node = self.host(host).node_id;
        self.ledger.retire(node);
    }
}
