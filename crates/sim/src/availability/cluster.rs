//! The hosts of a run, and the truth about them. Time moves only through this type, so that the probes are checked throughout.

use std::collections::BTreeSet;
use std::sync::Arc;

use fastrand::Rng;
use parking_lot::Mutex;
use slipring_model::{BucketPolicy, NodeId};
use slipring_node::Node;
use slipring_ring::{Command, Layout};

use super::probes::{Bound, CONVERTED, Probes, Reachable, SERVING, STRONG};
use crate::drills::{node, require};
use crate::violation::Violation;
use crate::world::World;

/// The time in which the cluster must finish a step, in simulated milliseconds.
pub(super) const PATIENCE_MS: u64 = 30_000;
pub(super) const STRONG_SHARDS: u8 = 2;
/// The interval between two checks of the probes.
const STEP_MS: u64 = 20;

pub(super) struct Cluster<'w> {
    pub(super) world: &'w mut World,
    pub(super) rng: Rng,
    /// The longest pause that clients may see at present.
    pub(super) bound: Bound,
    /// The small side of a network partition.
    isolated: BTreeSet<usize>,
    next_fresh_host: usize,
    probes: Probes,
    /// The last description of the cluster in the journal.
    noted: String,
}

impl<'w> Cluster<'w> {
    /// Starts the founders, and creates the buckets.
    pub(super) fn form(world: &'w mut World, rng: Rng) -> Result<Self, Violation> {
        let founders = world.founders;
        let mut cluster = Self {
            probes: Probes::new(Arc::clone(&world.journal)),
            world,
            rng,
            bound: SERVING,
            isolated: BTreeSet::new(),
            next_fresh_host: founders,
            noted: String::new(),
        };
        for host in 0..founders {
            cluster.start(host)?;
        }
        let buckets = [
            (STRONG, BucketPolicy::strong().with_shards(STRONG_SHARDS)),
            (CONVERTED, crate::history::buffered()),
        ];
        for (name, policy) in buckets {
            let command = Command::CreateBucket { name: name.parse().expect("the name is valid"), policy };
            let created = cluster.ask(0, |node| async move { node.propose(command).await })?;
            require(created.is_ok(), "forming", || format!("the bucket {name}: {created:?}"))?;
        }
        Ok(cluster)
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.world.journal.now_ms()
    }

    /// The nodes of the connected majority.
    pub(super) fn reachable(&self) -> Reachable {
        let is_serving = |host: &usize| {
            !self.isolated.contains(host) && self.world.hosts.get(*host).is_some_and(|host| !host.is_stopping)
        };
        let hosts = self.world.members().filter(is_serving);
        Reachable(hosts.filter_map(|host| Some((host, self.world.node(host)?))).collect())
    }

    /// The hosts of the connected majority, the oldest first.
    pub(super) fn hosts(&self) -> Vec<usize> {
        self.reachable().0.into_keys().collect()
    }

    pub(super) fn any_host(&mut self) -> usize {
        let hosts = self.hosts();
        self.rng.choice(hosts).expect("a majority is up")
    }

    pub(super) fn id_of(&self, host: usize) -> Result<NodeId, Violation> {
        Ok(node(self.world, host)?.id())
    }

    pub(super) fn layout(&self) -> Arc<Layout> {
        self.reachable().layout().expect("a majority is up")
    }

    /// Whether the nodes have `replace_after_ms`.
    pub(super) fn replaces(&self) -> bool {
        self.world.hosts.iter().all(|host| host.replace_after_ms > 0)
    }

    pub(super) fn step(&mut self) -> Result<(), Violation> {
        self.world.run_for(STEP_MS)?;
        let reachable = self.reachable();
        self.probes.start_missing(self.world, &reachable);
        self.note_changes(&reachable);
        self.probes.check(&reachable, self.bound)
    }

    /// Nodes write no log here, so the story of a failure needs the course of members, votes and moves.
    fn note_changes(&mut self, reachable: &Reachable) {
        let Some((layout, observer)) = reachable.layout().zip(reachable.0.values().next()) else { return };
        let group = observer.layout_group();
        let mut description = String::new();
        for (id, entry) in layout.nodes() {
            let vote = match group.voters.contains(id) {
                true if group.leader == Some(*id) => ", leads",
                true => ", votes",
                false => "",
            };
            description +=
                &format!("{} ({}, {:?}{vote}); ", entry.addresses.name, id.short(), entry.role.state);
        }
        description += &format!("{} moves", layout.moves().count());
        if layout.conversions().running().is_some() {
            description += if layout.conversion_fence().is_some() { "; a fence" } else { "; a conversion" };
        }
        if description != self.noted {
            self.world.journal.note(format_args!("{description}"));
            self.noted = description;
        }
    }

    pub(super) fn run_for(&mut self, for_ms: u64) -> Result<(), Violation> {
        let end_ms = self.now_ms() + for_ms;
        while self.now_ms() < end_ms {
            self.step()?;
        }
        Ok(())
    }

    /// Lets a random time pass, so that seeds put the next fault into different steps of the cluster's work.
    pub(super) fn run_for_up_to(&mut self, max_ms: u64) -> Result<(), Violation> {
        let for_ms = self.rng.u64(..max_ms);
        self.run_for(for_ms)
    }

    pub(super) fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        let end_ms = self.now_ms() + PATIENCE_MS;
        while !holds(self) {
            require(self.now_ms() < end_ms, "progress", || format!("waited in vain until {what}"))?;
            self.step()?;
        }
        Ok(())
    }

    /// Runs a task on the node of a host, and returns its result.
    pub(super) fn ask<F>(&mut self, host: usize, task: impl FnOnce(Node) -> F) -> Result<F::Output, Violation>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let task = task(node(self.world, host)?);
        let result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&result);
        self.world.spawn_on(host, async move {
            let value = task.await;
            *slot.lock() = Some(value);
        });
        self.wait_until(&format!("host {host} answers"), |_| result.lock().is_some())?;
        Ok(result.lock().take().expect("the task has ended"))
    }

    /// A host on which nothing has run yet.
    pub(super) fn fresh_host(&mut self) -> usize {
        self.next_fresh_host += 1;
        self.next_fresh_host - 1
    }

    /// Starts a process with the addresses of the majority, which may contain no founder.
    pub(super) fn launch(&mut self, host: usize) {
        let seeds = self.hosts().into_iter().map(|other| self.world.network.address(other)).collect();
        self.world.start_with(host, seeds);
    }

    /// Starts a member, and waits for its node.
    pub(super) fn start(&mut self, host: usize) -> Result<(), Violation> {
        self.world.ledger.admit(host);
        self.launch(host);
        self.wait_until(&format!("host {host} has started"), |cluster| cluster.world.node(host).is_some())
    }

    pub(super) fn join(&mut self) -> Result<(), Violation> {
        let host = self.fresh_host();
        self.world.journal.count("joins", 1);
        self.start(host)
    }

    /// Ends a machine for good. One that loses its power does not even close its connections.
    pub(super) fn destroy(&mut self, host: usize) {
        self.world.kill(host, self.rng.bool());
        self.world.ledger.exclude(host);
    }

    pub(super) fn isolate(&mut self, minority: &[usize]) {
        self.world.journal.note(format_args!("hosts {minority:?} are cut off"));
        self.isolated.extend(minority);
        for host in minority {
            for other in (0..self.world.hosts.len()).filter(|other| !minority.contains(other)) {
                self.world.network.block(*host, other);
                self.world.network.block(other, *host);
            }
        }
    }

    pub(super) fn heal(&mut self) {
        self.world.journal.note(format_args!("the network heals"));
        self.isolated.clear();
        self.world.network.heal();
    }

    /// Pauses a process. It counts as cut off meanwhile.
    pub(super) fn pause(&mut self, host: usize) {
        self.world.journal.note(format_args!("host {host} is paused"));
        self.isolated.insert(host);
        self.world.host(host).is_paused = true;
        self.world.network.set_paused(host, true);
    }

    pub(super) fn resume(&mut self, host: usize) {
        self.world.journal.note(format_args!("host {host} continues"));
        self.isolated.remove(&host);
        self.world.resume(host);
    }

    /// Reads the keys of all probes that have ever run, as far as their replicas have a quorum.
    pub(super) fn read_everything(&mut self) -> Result<(), Violation> {
        let host = self.any_host();
        let probes = self.probes.clone();
        let reachable = self.reachable();
        self.ask(host, |node| probes.read_all(node, &reachable))?;
        self.step()
    }
}
