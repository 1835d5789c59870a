//! Runs with blobs: clients write, read and delete them, while nodes die, lose their power, are drained, and one disk rots.
//! Any disk may be unmounted or read-only for a while.
//!
//! Each code of these clusters has a parity shard, so no harm to the one rotten disk may cost a byte. After the faults, the extents must
//! become whole, and outlive as many disks as their code promises. In some runs, the disks must also get rid of all garbage.

mod audit;
mod clients;
mod disks;
mod drills;
mod history;
mod storm;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use slipring_blobs::{Blobs, Census, DEFAULT_BUCKET};
use slipring_model::{Bug, Error};
use slipring_node::Node;

use crate::journal::TICK_MS;
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{protect, run_each, run_world};
use crate::violation::Violation;
use crate::world::{Size, World};
use clients::Clients;

/// The time in which a cluster without faults must do any step, in milliseconds.
const SETTLING_MS: u64 = 120_000;
/// A disk that has failed a write declines shards until its next test write, which is at most so far off.
const DISK_PROBE_MS: u64 = 3_000;

struct Cluster<'w> {
    world: &'w mut World,
    clients: Arc<Clients>,
}

/// Runs one seed. The same seed and mutant give the same report.
#[must_use]
pub fn run(seed: u64, mutant: Option<Bug>) -> Report {
    let _planted = mutant.map(Bug::plant);
    let hosts = [3, 4, 3, 4, 3, 5, 3, 6].get(seed as usize % 8).copied().unwrap_or(3);
    let clients = Arc::new(Clients::new(hosts));
    let world = World::new(seed, Size { founders: hosts, hosts }, Some(Arc::clone(&clients) as _));
    run_world(world, Plan::default(), |world, _| {
        // The audit logs need an authority.
        protect(world);
        let mut cluster = Cluster { world, clients };
        let verdict = cluster.course();
        let world = cluster.world;
        (0..hosts)
            .for_each(|host| _ = world.hosts.get_mut(host).map(|host| host.kill(&world.network, false)));
        // A wrong read tells more than a cluster that does not heal.
        cluster.clients.history.check().and(verdict)
    })
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, mutant: Option<Bug>, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, mutant), each);
}

impl Cluster<'_> {
    fn course(&mut self) -> Result<(), Violation> {
        self.heal()?;
        let blobs = self.blobs(0)?;
        let created = self.run_task(0, async move { blobs.create_bucket(DEFAULT_BUCKET).await.map(drop) })?;
        created.map_err(|error| Violation::new("forming", error.to_string()))?;
        audit::enable(self)?;
        self.clients.open();
        storm::rage(self)?;
        self.clients.stop();
        self.heal()?;
        self.clients.history.check()?;
        self.await_census("blobs_heal", |_| true)?;
        audit::check(self)?;
        match self.world.seed % 10 {
            0 => self.check_garbage()?,
            8 => drills::swap_disk(self)?,
            9 => drills::read_deleted_blobs(self)?,
            _ => {}
        }
        let census = self.await_census("blobs_heal", |_| true)?;
        let parity =
            census.codes.keys().filter_map(|code| code.split_once('+')?.1.parse().ok()).min().unwrap_or(0);
        // The rotten disk may have damage that no scrub has met yet, so it is the first one.
        (0..parity).for_each(|host: usize| self.clients.disks.wipe(host));
        let reading = Arc::clone(&self.clients).read_all(self.blobs(2)?);
        self.run_task(2, reading)?.map_err(|story| Violation::new("any_data_shards_suffice", story))
    }

    /// An upload that stays open during a sweep of every node must succeed. After it, the disks have only the shards of blobs.
    fn check_garbage(&mut self) -> Result<(), Violation> {
        self.run_for(DISK_PROBE_MS)?;
        let uploading = Arc::clone(&self.clients).upload_slowly(self.blobs(1)?);
        self.run_task(1, uploading)?.map_err(|story| Violation::new("open_upload_stays", story))?;
        let clients = Arc::clone(&self.clients);
        self.await_census("space_returns", |census| {
            clients.disks.bytes() == census.held.values().sum::<u64>()
        })
        .map(drop)
    }

    /// Waits until all extents are whole, and a further condition holds.
    fn await_census(
        &mut self,
        rule: &'static str,
        holds: impl Fn(&Census) -> bool,
    ) -> Result<Census, Violation> {
        let end_ms = self.world.journal.now_ms() + SETTLING_MS;
        loop {
            let blobs = self.blobs(0)?;
            let status = self.run_task(0, async move { blobs.status().await })?.unwrap_or_default();
            let is_whole = |census: &&Census| {
                census.is_current && census.has_all_writes && census.degraded + census.moving == 0
            };
            if let Some(census) = status.buckets.iter().find(is_whole).filter(|census| holds(census)) {
                return Ok(census.clone());
            }
            if self.world.journal.now_ms() > end_ms {
                return Err(Violation::new(
                    rule,
                    format!("the disks have {} bytes: {status:#?}", self.clients.disks.bytes()),
                ));
            }
            self.run_for(500)?;
        }
    }

    fn node(&self, host: usize) -> Result<Node, Violation> {
        self.world.node(host).ok_or_else(|| Violation::new("no_stop", format!("host {host} is not up")))
    }

    fn blobs(&self, host: usize) -> Result<Arc<Blobs>, Violation> {
        let blobs = self.world.node(host).and_then(|node| Blobs::of(&node).ok());
        blobs.ok_or_else(|| Violation::new("no_stop", format!("host {host} is not up")))
    }

    /// Ends all faults, and waits until all nodes serve.
    fn heal(&mut self) -> Result<(), Violation> {
        let hosts = self.world.hosts.len();
        self.world.network.heal();
        self.clients.disks.heal();
        for host in 0..hosts {
            self.world.resume(host);
            self.start(host);
        }
        for _ in 0..SETTLING_MS / 200 {
            self.run_for(200)?;
            let is_whole = |node: Node| {
                node.serves() && node.layout().nodes().len() == hosts && !node.layout().is_moving()
            };
            if (0..hosts).all(|host| self.world.node(host).is_some_and(is_whole)) {
                return Ok(());
            }
        }
        Err(Violation::new("settling", "the cluster does not settle".to_owned()))
    }

    /// Starts a host's process if none is up.
    fn start(&mut self, host: usize) {
        let network = Arc::clone(&self.world.network);
        if self.world.host(host).process.is_none() {
            self.world.host(host).start(
                &network,
                (host > 0).then(|| network.address(0)).into_iter().collect(),
                None,
            );
            self.world.journal.note(format_args!("host {host} starts"));
        }
    }

    /// Runs a task that breaks a rule if it fails.
    fn require<T: Send + 'static>(
        &mut self,
        rule: &'static str,
        host: usize,
        task: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Violation> {
        self.run_task(host, task)?.map_err(|error| Violation::new(rule, error.to_string()))
    }

    fn run_task<T: Send + 'static>(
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
            self.run_for(TICK_MS)?;
        }
        Err(Violation::new("no_hang", format!("a request on host {host} does not end")))
    }

    fn run_for(&mut self, for_ms: u64) -> Result<(), Violation> {
        let network = Arc::clone(&self.world.network);
        for _ in 0..for_ms / TICK_MS {
            network.step();
            for host in 0..self.world.hosts.len() {
                self.world.host(host).run(&network, Duration::from_millis(TICK_MS));
                if let Some(reason) = self.world.host(host).failure() {
                    return Err(Violation::new(
                        "no_stop",
                        format!("host {host} stopped by itself: {reason}"),
                    ));
                }
                self.clients.start_on(self.world, host);
            }
            self.world.journal.advance_to(self.world.journal.now_ms() + TICK_MS);
        }
        Ok(())
    }
}
