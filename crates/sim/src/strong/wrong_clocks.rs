//! Strong runs in which a minority of the clocks is wrong, while a node with a right clock leaves and returns.
//!
//! A storm is over before nodes forget the clock of an absent member, and it may delay any lease. Here leases must also end in
//! time and be granted again, and every log is long enough to prove a watched key unchanged.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures::future::BoxFuture;
use slipring_model::{BucketPolicy, Bug};
use slipring_node::Builder;
use slipring_storage::Engine;

use super::aborts::Aborts;
use super::leases::Leases;
use crate::faults;
use crate::guest::{Guest, GuestClient};
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{converge_shards, form_cluster, run_each, run_world};
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::world::{Size, World};

const SHARDS: u8 = 2;
const LEASE_MS: u64 = 4_000;
/// How far the wrong clocks are ahead.
const ERRORS_MS: [i64; 7] = [-9_000, 9_000, -7_200_000, 7_200_000, -3_000, -600, 600];
/// After this time the others have forgotten the clock of an absent node.
const FORGETTING_MS: u64 = 12_000;
/// The error with which nodes read each other's clocks on a healthy network.
const READING_ERROR_MS: u64 = 100;
/// A lease may end so late. An election takes longer.
const LATE_MS: u64 = 300;
/// The time for a start, an election and the end of the last lease.
const GRANTING_MS: u64 = 30_000;

struct Clients {
    leases: Leases,
    aborts: Aborts,
}

/// Runs one seed. The same seed and bug give the same report.
#[must_use]
pub fn run(seed: u64, bug: Option<Bug>) -> Report {
    let _planted = bug.map(Bug::plant);
    let hosts = if seed % 5 == 4 { 5 } else { 3 };
    let clients = Arc::new(Clients { leases: Leases::new(LEASE_MS), aborts: Aborts::new(false) });
    let world = World::new(seed, Size { founders: hosts, hosts }, Some(Arc::clone(&clients) as _));
    run_world(world, Plan::default(), |world, _| {
        let ended = course(world, &clients.leases);
        clients.check().and(ended)
    })
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, None), each);
}

fn course(world: &mut World, leases: &Leases) -> Result<(), Violation> {
    let mut rng = Rng::with_seed(world.seed);
    let error_ms = *ERRORS_MS.get(world.seed as usize % ERRORS_MS.len()).expect("a remainder");
    let mut hosts: Vec<usize> = (0..world.hosts.len()).collect();
    rng.shuffle(&mut hosts);
    let away = hosts.pop().expect("there are hosts");
    let (wrong, right) = hosts.split_at(hosts.len() / 2);
    form_cluster(world)?;
    converge_shards(world)?;
    world.workload.open();
    await_grants(world, leases)?;

    set_clocks(world, wrong, error_ms);
    world.kill(away, false);
    world.run_for(FORGETTING_MS)?;
    await_grants(world, leases)?;

    let restarted = match world.seed % 4 {
        0 => &[],
        1 => wrong,
        2 => right,
        _ => &hosts[..],
    };
    let mut late_ms = LATE_MS;
    if !restarted.is_empty() {
        let stopped_ms = world.journal.now_ms();
        restart(world, restarted, &mut rng)?;
        if restarted.iter().any(|host| world.host(*host).disks.cells.torn_tails() > 0) {
            // The absent voter may have the last copy of a torn entry, so a shard may grant no lease until it is back.
            run_until_granted(world, leases)?;
        } else {
            await_grants(world, leases)?;
        }
        if restarted == hosts && error_ms < 0 {
            // No node remembers the time. A slow clock may be the right one, unless it shows a time before the stop.
            let gap_ms = world.journal.now_ms() - stopped_ms + LEASE_MS;
            late_ms += Some(error_ms.unsigned_abs()).filter(|slow_ms| *slow_ms <= gap_ms).unwrap_or(0);
        }
    }

    if rng.bool() {
        set_clocks(world, wrong, 0);
    }
    world.start(away);
    await_grants(world, leases)?;
    hosts.push(away);
    if rng.bool() {
        hosts = faults::leader(world, 0).into_iter().collect();
    }
    restart(world, &hosts, &mut rng)?;
    await_grants(world, leases)?;
    leases.check_not_late(late_ms)
}

fn set_clocks(world: &mut World, hosts: &[usize], ahead_ms: i64) {
    world.journal.note(format_args!("the clocks of the hosts {hosts:?} are {ahead_ms} ms ahead"));
    for host in hosts {
        world.host(*host).clock.set_jump(ahead_ms);
        world.journal.count("clock jumps", 1);
    }
}

fn restart(world: &mut World, hosts: &[usize], rng: &mut Rng) -> Result<(), Violation> {
    for host in hosts {
        world.kill(*host, rng.bool());
    }
    world.run_for(rng.u64(100..2 * LEASE_MS))?;
    for host in hosts {
        world.start(*host);
    }
    Ok(())
}

fn await_grants(world: &mut World, leases: &Leases) -> Result<(), Violation> {
    let since_ms = world.journal.now_ms();
    if run_until_granted(world, leases)? {
        return Ok(());
    }
    Err(Violation::new("progress", format!("some lease was not granted after {since_ms}")))
}

/// Returns whether each lease was granted in time.
fn run_until_granted(world: &mut World, leases: &Leases) -> Result<bool, Violation> {
    let since_ms = world.journal.now_ms();
    while !leases.are_granted_since(since_ms) {
        if world.journal.now_ms() > since_ms + GRANTING_MS {
            return Ok(false);
        }
        world.run_for(100)?;
    }
    Ok(true)
}

impl Guest for Clients {
    fn install(&self, builder: Builder) -> Builder {
        Leases::install(builder)
    }

    fn policy(&self) -> BucketPolicy {
        BucketPolicy::strong().with_shards(SHARDS)
    }

    fn work(self: Arc<Self>, mut client: GuestClient) -> BoxFuture<'static, ()> {
        let mut redis = Redis::new(client.node.clone(), client.name.clone(), Arc::clone(&client.workload));
        Box::pin(async move {
            while client.workload.is_open() {
                tokio::time::sleep(Duration::from_millis(client.rng.u64(10..100))).await;
                match client.rng.u8(..12) {
                    0 => drop(self.aborts.watch_one(&mut client, 1_500).await),
                    _ => self.leases.try_any(&mut client, &mut redis).await,
                }
            }
        })
    }

    /// The clients end with the workload.
    fn close(&self) {}

    fn finish(self: Arc<Self>, _: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(true))
    }

    fn requests(&self) -> usize {
        self.leases.attempts()
    }

    fn check(&self) -> Result<(), Violation> {
        self.leases.check_not_early(u64::MAX, READING_ERROR_MS)?;
        self.aborts.check(u64::MAX)
    }
}
