//! The hosts of a run as several clusters, and the time that moves them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use slipring_federation::{Federation, FederationStatus, federation_of};
use slipring_model::Error;
use slipring_security::{Secret, Token};

use super::clients::Clients;
use crate::guest::{Guest, GuestClient};
use crate::journal::TICK_MS;
use crate::plan::Plan;
use crate::report::Report;
use crate::run::run_world;
use crate::violation::Violation;
use crate::world::{Size, World};

/// The time in which a federation without faults must do any step, in milliseconds.
pub(super) const SETTLING_MS: u64 = 60_000;
/// The least time of a message between two clusters, in milliseconds.
const DISTANCE_MS: u64 = 15;
const CLIENTS_PER_HOST: u64 = 2;

pub(super) struct Clusters<'w> {
    pub(super) world: &'w mut World,
    pub(super) clients: Arc<Clients>,
    /// The hosts of each cluster.
    pub(super) hosts: Vec<Range<usize>>,
}

impl<'w> Clusters<'w> {
    /// Forms the federation, and runs a course.
    pub(super) fn run(
        seed: u64,
        clients: Clients,
        course: impl FnOnce(&mut Clusters<'_>) -> Result<(), Violation>,
    ) -> Report {
        let sizes = if seed % 4 == 3 { [3, 3, 1, 1] } else { [3, 1, 1, 1] };
        Self::run_sized(seed, &sizes, clients, course)
    }

    /// As [`Self::run`], with this many hosts in each of at least three clusters.
    pub(super) fn run_sized(
        seed: u64,
        sizes: &[usize],
        clients: Clients,
        course: impl FnOnce(&mut Clusters<'_>) -> Result<(), Violation>,
    ) -> Report {
        let (hosts, clients) = (sizes.iter().sum(), Arc::new(clients));
        let world = World::new(seed, Size { founders: hosts, hosts }, Some(Arc::clone(&clients) as _));
        run_world(world, Plan::default(), |world, _| {
            let mut clusters = Clusters::new(world, sizes, clients);
            let verdict = clusters.form().and_then(|()| course(&mut clusters));
            // Two owners tell more than a federation that does not heal.
            let verdict = clusters.clients.check_answers().and(verdict);
            (0..hosts)
                .for_each(|host| _ = world.hosts.get_mut(host).map(|host| host.kill(&world.network, false)));
            verdict
        })
    }

    fn new(world: &'w mut World, sizes: &[usize], clients: Arc<Clients>) -> Self {
        let ranges = sizes.iter().scan(0, |next, size| Some(std::mem::replace(next, *next + size)..*next));
        Self { world, clients, hosts: ranges.collect() }
    }

    pub(super) fn hosts_of(&self, cluster: usize) -> Range<usize> {
        self.hosts.get(cluster).cloned().unwrap_or_default()
    }

    pub(super) fn host_of(&self, cluster: usize) -> usize {
        self.hosts_of(cluster).start
    }

    pub(super) fn federation(&self, host: usize) -> Result<Arc<Federation>, Violation> {
        let federation = self.world.node(host).and_then(|node| federation_of(&node).ok());
        federation.ok_or_else(|| Violation::new("no_stop", format!("host {host} is not up")))
    }

    /// Starts all clusters, and links the first three.
    pub(super) fn form(&mut self) -> Result<(), Violation> {
        for (hosts, number) in self.hosts.clone().into_iter().zip(1..) {
            for host in hosts {
                self.world.host(host).token = Some(Token { secret: Secret([number; 32]), cluster: None });
            }
        }
        self.heal()?;
        [1, 2].into_iter().try_for_each(|cluster| self.admit(cluster))
    }

    /// Lets a cluster join the first one.
    pub(super) fn admit(&mut self, cluster: usize) -> Result<(), Violation> {
        let (newcomer, failed) =
            (self.host_of(cluster), |error: Error| Violation::new("forming", error.to_string()));
        let (inviter, joiner) = (self.federation(0)?, self.federation(newcomer)?);
        let token = self
            .run_task(0, async move { inviter.invite(Duration::from_secs(60)).await })?
            .map_err(failed)?;
        self.run_task(newcomer, async move { joiner.join(&token).await })?.map_err(failed)?;
        self.heal()
    }

    /// Ends all faults, and waits until the members have links and agree on the roster.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.world.network.heal();
        for (from, to) in self.ways(|one, other| one != other) {
            self.world.network.slow(from, to, DISTANCE_MS);
        }
        for host in 0..self.world.hosts.len() {
            self.world.resume(host);
            self.start(host);
        }
        let end_ms = self.world.journal.now_ms() + SETTLING_MS;
        loop {
            self.run_for(200)?;
            let statuses: Vec<_> = (0..self.world.hosts.len()).map(|host| self.status(host)).collect();
            if self.are_whole() && statuses.iter().all(|status| status.as_ref().is_some_and(is_settled)) {
                return Ok(());
            }
            if self.world.journal.now_ms() > end_ms {
                return Err(Violation::new("settling", format!("the clusters do not settle: {statuses:#?}")));
            }
        }
    }

    /// The clusters that vote with others.
    pub(super) fn members(&mut self) -> Vec<usize> {
        let clusters = 0..self.hosts.len();
        clusters
            .filter(|cluster| self.status(self.host_of(*cluster)).is_some_and(|now| now.state == "member"))
            .collect()
    }

    /// The ways between the hosts of such pairs of clusters.
    pub(super) fn ways(&self, is_wanted: impl Fn(usize, usize) -> bool) -> Vec<(usize, usize)> {
        let numbered = self.hosts.iter().enumerate();
        let all: Vec<_> =
            numbered.flat_map(|(cluster, hosts)| hosts.clone().map(move |host| (cluster, host))).collect();
        let pairs = all.iter().flat_map(|from| all.iter().map(move |to| (from, to)));
        pairs.filter(|(from, to)| is_wanted(from.0, to.0)).map(|(from, to)| (from.1, to.1)).collect()
    }

    /// Starts a host's process if none is up.
    pub(super) fn start(&mut self, host: usize) {
        let (network, own) =
            (Arc::clone(&self.world.network), self.hosts.iter().find(|hosts| hosts.contains(&host)));
        let first = own.map(|hosts| hosts.start).filter(|first| *first != host);
        if self.world.host(host).process.is_none() {
            self.world.host(host).start(
                &network,
                first.map(|first| network.address(first)).into_iter().collect(),
                None,
            );
            self.world.journal.note(format_args!("host {host} starts"));
        }
    }

    pub(super) fn run_for(&mut self, for_ms: u64) -> Result<(), Violation> {
        (0..for_ms / TICK_MS).try_for_each(|_| self.tick())
    }

    pub(super) fn run_task<T: Send + 'static>(
        &mut self,
        host: usize,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Violation> {
        let result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&result);
        self.world.spawn_on(host, task.map(move |value| *slot.lock() = Some(value)));
        for _ in 0..SETTLING_MS / TICK_MS {
            if let Some(value) = result.lock().take() {
                return Ok(value);
            }
            self.tick()?;
        }
        Err(Violation::new("no_hang", format!("a request on host {host} does not end")))
    }

    pub(super) fn status(&mut self, host: usize) -> Option<FederationStatus> {
        let federation = self.federation(host).ok()?;
        self.run_task(host, async move { federation.status().await }).ok()?.ok()
    }

    fn are_whole(&self) -> bool {
        let is_whole = |hosts: &Range<usize>, host| {
            let node = self.world.node(host);
            node.is_some_and(|node| {
                node.serves() && node.layout().nodes().len() == hosts.len() && !node.layout().is_moving()
            })
        };
        self.hosts.iter().all(|hosts| hosts.clone().all(|host| is_whole(hosts, host)))
    }

    fn tick(&mut self) -> Result<(), Violation> {
        let network = Arc::clone(&self.world.network);
        network.step();
        for host in 0..self.world.hosts.len() {
            self.world.host(host).run(&network, Duration::from_millis(TICK_MS));
            if let Some(reason) = self.world.host(host).failure() {
                return Err(Violation::new("no_stop", format!("host {host} stopped by itself: {reason}")));
            }
            self.start_clients(host);
        }
        self.world.journal.advance_to(self.world.journal.now_ms() + TICK_MS);
        Ok(())
    }

    fn start_clients(&mut self, host: usize) {
        let Some(node) = self.world.node(host).filter(|_| self.clients.is_open()) else { return };
        let (seed, workload, life) =
            (self.world.seed, Arc::clone(&self.world.workload), self.world.host(host).lives());
        let Some(process) = self.world.host(host).process.as_mut().filter(|process| !process.has_clients)
        else {
            return;
        };
        process.has_clients = true;
        for number in 0..CLIENTS_PER_HOST {
            let seed = seed.wrapping_mul(1_009).wrapping_add(host as u64 * 10_007 + life * 101 + number);
            let client = GuestClient::new(
                node.clone(),
                format!("client-{host}-{life}-{number}"),
                seed,
                Arc::clone(&workload),
            );
            process.runtime.spawn(Arc::clone(&self.clients).work(client));
        }
    }
}

/// No cluster of a run loses data, so none may believe that.
fn is_settled(status: &FederationStatus) -> bool {
    let is_member = status.state == "member" && !status.is_changing && !status.is_submitting;
    let is_linked = status.clusters.iter().all(|cluster| cluster.is_connected);
    status.names.is_some() && (matches!(status.state, "alone" | "removed") || is_member && is_linked)
}
