//! A simulated host: disks that outlive its processes, and at most one process at a time.
//!
//! A process is a tokio runtime of its own with paused time and a seeded scheduler. Ending the process drops the
//! runtime with all its tasks, at whichever step they are.

mod disks;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fastrand::Rng;
use parking_lot::Mutex;
use slipring_discovery::StaticSeeds;
use slipring_model::NodeId;
use slipring_node::{DiskWaits, Entropy, MembershipSettings, Node, RecoverError, Remains, Settings};
use slipring_ring::{Addresses, Layout};
use slipring_security::Token;
use slipring_storage::{Engine, MemoryEngine, MetaStore};
use slipring_transport::{Identity, Inbox, Transport};
use slipring_wire::Frame;
use tokio::runtime::{Builder, Runtime};

use crate::check::no_late_write::REQUEST_TIMEOUT_MS;
use crate::guest::Guest;
use crate::journal::{HostClock, Journal};
use crate::network::{Delivery, Network};
use disks::Disks;

/// How many bits name a partition when a cluster is founded.
pub(crate) const PARTITION_BITS: u8 = 4;

/// A host.
pub(crate) struct Host {
    pub(crate) index: usize,
    /// The node that ran here last, as soon as it was a member.
    pub(crate) node_id: NodeId,
    pub(crate) clock: Arc<HostClock>,
    pub(crate) disks: Disks,
    seed: u64,
    lives: u64,
    /// The recovered node that the operator tells this host to follow.
    pub(crate) follows: Option<NodeId>,
    /// Whether a new node of this host joins as a spare.
    pub(crate) is_spare: bool,
    /// Whether a new node of this host takes the place of the former one by itself.
    pub(crate) replaces_itself: bool,
    /// Whether its next processes serve before the cluster has agreed to their start.
    pub(crate) serves_alone: bool,
    /// The zone of its node, unless that is the default one.
    pub(crate) zone: Option<String>,
    /// The bits of a partition's number, if its node founds the cluster.
    pub(crate) partition_bits: u8,
    /// The time after which its cluster gives up an absent node; 0 for never.
    pub(crate) replace_after_ms: u64,
    /// The token of its node. Without one, the cluster has no certificates.
    pub(crate) token: Option<Token>,
    /// The request timeout of its next processes.
    pub(crate) request_timeout_ms: u64,
    pub(crate) process: Option<Process>,
    pub(crate) is_paused: bool,
    /// Whether its node was told to shut down.
    pub(crate) is_stopping: bool,
    /// Time that has passed while it was paused.
    missed: Duration,
    /// How much longer a sync takes, in milliseconds.
    sync_delay_ms: Arc<AtomicU64>,
    guest: Option<Arc<dyn Guest>>,
}

/// A process.
pub(crate) struct Process {
    pub(crate) runtime: Runtime,
    pub(crate) memory: Arc<MemoryEngine>,
    /// Whether clients are at work on the node.
    pub(crate) has_clients: bool,
    started: Arc<Mutex<Option<Result<Node, String>>>>,
}

impl Host {
    pub(crate) fn new(index: usize, seed: u64, guest: Option<Arc<dyn Guest>>, journal: Arc<Journal>) -> Self {
        Self {
            index,
            node_id: NodeId::default(),
            clock: Arc::new(HostClock::new(journal)),
            disks: Disks::new(),
            seed: seed.wrapping_mul(31).wrapping_add(index as u64),
            lives: 0,
            follows: None,
            is_spare: false,
            replaces_itself: false,
            serves_alone: false,
            zone: None,
            partition_bits: PARTITION_BITS,
            replace_after_ms: 0,
            token: None,
            request_timeout_ms: REQUEST_TIMEOUT_MS,
            process: None,
            is_paused: false,
            is_stopping: false,
            missed: Duration::ZERO,
            sync_delay_ms: Arc::default(),
            guest,
        }
    }

    /// How many processes were started here; the number of the latest one.
    pub(crate) fn lives(&self) -> u64 {
        self.lives
    }

    /// Whether this process of the host is still up.
    pub(crate) fn is_alive(&self, life: u64) -> bool {
        self.process.is_some() && self.lives == life
    }

    /// The number under which hosts are observed: one with new disks counts as another host, a hundred further on.
    pub(crate) fn number(&self) -> usize {
        self.index + 100 * self.disks.times_replaced()
    }

    /// Starts a process. A node that belongs to no cluster yet asks the `seeds`, and expects the `expected` number of hosts.
    pub(crate) fn start(&mut self, network: &Arc<Network>, seeds: Vec<String>, expected: Option<NonZeroU32>) {
        self.lives += 1;
        self.disks.cells.restart();
        let seed = self.seed.wrapping_mul(1_000_003).wrapping_add(self.lives);
        network.power_on(self.index);
        let runtime = seeded(seed)
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime without sockets needs nothing of the system");
        let memory = Arc::new(MemoryEngine::new());
        let starting = self.starting(seed, network, (seeds, expected), Arc::clone(&memory));
        let started = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&started);
        runtime.spawn(async move {
            let result = starting.await;
            *slot.lock() = Some(result);
        });
        self.process = Some(Process { runtime, memory, has_clients: false, started });
    }

    fn starting(
        &self,
        seed: u64,
        network: &Arc<Network>,
        (seeds, expected): (Vec<String>, Option<NonZeroU32>),
        memory: Arc<MemoryEngine>,
    ) -> impl Future<Output = Result<Node, String>> + Send + use<> {
        let disk: Arc<dyn Engine> = Arc::new(self.disks.cells.clone());
        let (index, network, clock) = (self.index, Arc::clone(network), Arc::clone(&self.clock));
        let file = self.disks.meta.clone();
        // The operator gives up the former node of this host only later.
        let settings = Settings {
            spare: self.is_spare,
            as_new: self.disks.times_replaced() > 0 && !self.replaces_itself,
            follow: self.follows,
            request_timeout_ms: self.request_timeout_ms,
            zone: self.zone.clone().unwrap_or_else(|| settings().zone),
            partition_bits: self.partition_bits,
            ..settings()
        };
        let (sync_delay_ms, guest) = (Arc::clone(&self.sync_delay_ms), self.guest.clone());
        let (token, replaces_itself) = (self.token.clone(), self.replaces_itself);
        let serves_alone = self.serves_alone;
        let replace_after_ms = self.replace_after_ms;
        async move {
            let meta = MetaStore::with_backend(file).map_err(|error| error.to_string())?;
            let port = |port: u16| format!("host-{index}:{port}");
            let peer = network.address(index);
            let redis_cluster = port(6479);
            let name = format!("host-{index}");
            let addresses = Addresses { peer, redis: port(6379), http: port(8080), redis_cluster, name };
            let datagrams = Arc::new(network.open_socket(index));
            let seeds = StaticSeeds::new(seeds).map_err(|error| error.to_string())?;
            let transport = move |identity: Identity, inbox: Arc<dyn Inbox>| {
                let transport: Arc<dyn Transport> = Arc::new(network.attach(index, identity, inbox));
                Ok(transport)
            };
            let node = Node::builder(settings, meta, disk, addresses, Box::new(transport));
            let node = slipring_redis::install(node)
                .service(&slipring_kv::KV)
                .service(&slipring_coordination::limiter::LIMITER)
                .default_policy(crate::history::buffered())
                .join(seeds)
                .expect(expected)
                .replace_self(replaces_itself)
                .cluster_setting("serve_alone", serves_alone)
                .cluster_setting("replace_after_ms", replace_after_ms)
                .clock(clock)
                .entropy(Entropy::seeded(seed))
                .disk_waits(DiskWaits::Inline { delay_ms: sync_delay_ms })
                .memory(memory)
                .datagrams(datagrams);
            let node = if seed.is_multiple_of(2) { node.leaf_records(0) } else { node };
            let node =
                node.purge_interval(std::time::Duration::from_millis(if seed % 4 < 2 { 150 } else { 1_000 }));
            let node = if token.is_some() { node.protect(token) } else { node };
            let node = match guest {
                Some(guest) => guest.install(node),
                None => node,
            };
            node.start().await.map_err(|error| error.to_string())
        }
    }

    /// Ends the process at once. With `loses_power` the host loses its unsynced data, except some of the first batches and
    /// pieces of files, which may have reached the disk. Returns how many batches are lost.
    pub(crate) fn kill(&mut self, network: &Network, loses_power: bool) -> usize {
        let Some(process) = self.process.take() else { return 0 };
        let mut rng = Rng::with_seed(self.seed ^ self.lives << 40);
        let mut torn = |_: usize, bytes: usize| if rng.bool() { rng.usize(..=bytes) } else { 0 };
        // The files are copied before the process ends: its last writes go to the old ones and have no effect.
        self.disks.meta = match loses_power {
            true => self.disks.meta.after_power_loss_keeping(&mut torn),
            false => self.disks.meta.after_death(),
        };
        network.detach(self.index, !loses_power);
        drop(process);
        (self.is_paused, self.is_stopping) = (false, false);
        self.missed = Duration::ZERO;
        if !loses_power {
            return 0;
        }
        let cells = &self.disks.cells;
        let kept = if rng.bool() { rng.usize(..=cells.unsynced()) } else { 0 };
        let lost = cells.lose_power(kept);
        if lost > 0 && rng.bool() {
            cells.tear_tail();
        }
        lost
    }

    /// Keeps a copy of the disks, if a node is up.
    pub(crate) fn copy_disks(&mut self) {
        if let Some(node) = self.node() {
            self.disks.keep_copy(node.incarnation());
        }
    }

    /// The state of the cluster that the disks contain, while no process runs.
    pub(crate) fn remains(&self) -> Result<Remains, RecoverError> {
        Remains::read(&self.disks.open_meta()?)
    }

    /// Recovers the node from the loss of a majority, while no process runs.
    pub(crate) fn recover(&self, lost: &[NodeId]) -> Result<Layout, RecoverError> {
        slipring_node::recover(&self.disks.open_meta()?, lost)
    }

    /// Makes every sync take this much longer.
    pub(crate) fn delay_syncs(&self, by_ms: u64) {
        self.sync_delay_ms.store(by_ms, Ordering::Relaxed);
    }

    /// The node, once it has started.
    pub(crate) fn node(&self) -> Option<Node> {
        self.process.as_ref()?.started.lock().as_ref()?.as_ref().ok().cloned()
    }

    /// Why the process cannot go on: it has stopped, or its node asks the operator to end it.
    pub(crate) fn failure(&self) -> Option<String> {
        match self.process.as_ref()?.started.lock().as_ref()? {
            Ok(node) => node.stopped().borrow().clone().or_else(|| node.claimed()),
            Err(error) => Some(error.clone()),
        }
    }

    /// Lets the process run for one tick. First it receives all deliveries of the network.
    pub(crate) fn run(&mut self, network: &Network, tick: Duration) {
        let Some(process) = &self.process else { return };
        if self.is_paused {
            self.missed += tick;
            return;
        }
        let missed = std::mem::take(&mut self.missed);
        process.runtime.block_on(async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            if let Some((inbox, deliveries)) = network.deliveries(self.index) {
                for delivery in deliveries {
                    let (disk, before) = (&self.disks.cells, self.disks.cells.writes());
                    let sender =
                        if let Delivery::Frame { from, .. } = &delivery { Some(*from) } else { None };
                    deliver(&inbox, delivery);
                    // The task of a real connection would still wait for this write, and would neither read nor send.
                    if let Some(sender) = sender.filter(|_| !disk.probe() && disk.writes() > before) {
                        network.stick(self.index, sender);
                    }
                }
            }
            tokio::time::sleep(tick).await;
        });
        network.flush(self.index);
    }
}

fn deliver(inbox: &Arc<dyn Inbox>, delivery: Delivery) {
    match delivery {
        Delivery::Dialled(hello) => inbox.dialled(&hello, true),
        Delivery::Connected(hello) => inbox.connected(&hello),
        Delivery::Disconnected(peer) => inbox.disconnected(peer, Default::default()),
        Delivery::Frame { from, bytes } => {
            let frame = Frame::decode(bytes).expect("a node's own frame");
            assert!(frame.unknown.is_empty(), "a node's own requests are known");
            inbox.messages(from, &mut frame.messages.into_iter());
        }
        Delivery::Task(task) => drop(tokio::spawn(task)),
        Delivery::Question { asker, answerer, request, reply } => {
            let inbox = Arc::clone(inbox);
            tokio::spawn(async move {
                let answer = inbox.asked(&asker, request).await;
                // An asker that is gone needs no answer.
                let _ = reply.send(Ok((answerer, answer)));
            });
        }
    }
}

/// Shorter intervals than a real cluster's, so that a run sees many of each.
fn settings() -> Settings {
    Settings {
        exchange_interval_ms: 1_000,
        expiry_interval_ms: 50,
        scrub_interval_ms: 50,
        partition_bits: PARTITION_BITS,
        membership: MembershipSettings::local(),
        ..Settings::default()
    }
}

/// A runtime that schedules its tasks by a seed, and that ends when a task panics.
#[cfg(tokio_unstable)]
fn seeded(seed: u64) -> Builder {
    use tokio::runtime::{RngSeed, UnhandledPanic};
    let mut builder = Builder::new_current_thread();
    builder
        .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
        .unhandled_panic(UnhandledPanic::ShutdownRuntime);
    builder
}

/// Lets the `compile_error!` of this crate be the only error of a build without the flag.
#[cfg(not(tokio_unstable))]
fn seeded(_: u64) -> Builder {
    Builder::new_current_thread()
}
