//! The faults of a cluster with blobs.

use fastrand::Rng;
use slipring_node::Force;
use slipring_ring::{Change, NodeChange, NodeState};

use super::Cluster;
use super::disks::Fault;
use crate::violation::Violation;

/// How long faults strike, and how long one lasts at most, in milliseconds.
const STORM_MS: u64 = 10_000;
const LASTING_MS_MAX: u64 = 4_000;
const STEP_MS: u64 = 20;
/// The host with the disk that rots.
pub(super) const ROTTEN: usize = 0;

/// Runs the storm. Faults that outlast it stay in place.
pub(super) fn rage(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let mut rng = Rng::with_seed(cluster.world.seed ^ 0x62_6c6f_6273);
    let (hosts, one_in, mut remedies) = (cluster.world.hosts.len(), rng.u32(60..200), Vec::new());
    let mut disk_rng = Rng::with_seed(cluster.world.seed ^ 0x64_6973_6b73);
    for _ in 0..STORM_MS / STEP_MS {
        let now_ms = cluster.world.journal.now_ms();
        for (_, host) in remedies.extract_if(.., |(due_ms, _)| *due_ms <= now_ms) {
            cluster.start(host);
            cluster.world.resume(host);
            for other in 0..hosts {
                cluster.world.network.unblock(host, other);
                cluster.world.network.unblock(other, host);
            }
        }
        if rng.u32(..one_in) == 0 {
            let end_ms = now_ms + rng.u64(100..LASTING_MS_MAX);
            remedies.extend(strike(cluster, &mut rng).map(|host| (end_ms, host)));
        }
        if rng.u32(..15) == 0
            && let Some(harm) = cluster.clients.disks.rot(ROTTEN, &mut rng)
        {
            cluster.world.journal.count(harm, 1);
        }
        strike_disk(cluster, &mut disk_rng);
        cluster.run_for(STEP_MS)?;
    }
    Ok(())
}

fn strike_disk(cluster: &Cluster<'_>, rng: &mut Rng) {
    let disks = &cluster.clients.disks;
    let mut host = rng.usize(..disks.hosts());
    let kind = match rng.u32(..800) {
        0 => {
            disks.impair(host, Fault::Unmounted);
            "disks unmounted"
        }
        1 => {
            disks.impair(host, Fault::ReadOnly);
            "disks made read-only"
        }
        2 => {
            host = ROTTEN;
            disks.wipe(host);
            "disks emptied"
        }
        3..=10 => return disks.heal(),
        _ => return,
    };
    cluster.world.journal.note(format_args!("{kind}: host {host}"));
    cluster.world.journal.count(kind, 1);
}

/// Returns the hosts that need a remedy.
fn strike(cluster: &mut Cluster<'_>, rng: &mut Rng) -> std::ops::Range<usize> {
    let (world, hosts) = (&mut *cluster.world, cluster.clients.disks.hosts());
    let (host, choice) = (rng.usize(..hosts), rng.u8(..9));
    let (kind, struck) = match choice {
        0..=2 => ("nodes killed", host..host + 1),
        3 => ("blackouts", 0..hosts),
        4 | 5 => ("nodes cut off", host..host + 1),
        6 => ("pauses", host..host + 1),
        _ => ("drains and restores", 0..0),
    };
    world.journal.note(format_args!("{kind}: host {host}"));
    world.journal.count(kind, 1);
    for host in struck.clone() {
        match choice {
            0 => world.kill(host, false),
            1..=3 => {
                world.kill(host, true);
                cluster.clients.disks.lose_power(host, rng);
            }
            4 | 5 => (0..hosts).filter(|other| *other != host).for_each(|other| {
                world.network.block(host, other);
                world.network.block(other, host);
            }),
            _ => {
                world.host(host).is_paused = world.host(host).process.is_some();
                world.network.set_paused(host, world.hosts.get(host).is_some_and(|host| host.is_paused));
            }
        }
    }
    // Only the last host is drained, so two nodes always hold shards.
    if let Some(node) = world.node(hosts - 1).filter(|_| struck.is_empty()) {
        let is_active =
            node.layout().nodes().get(&node.id()).is_some_and(|own| own.role.state == NodeState::Active);
        let change = NodeChange::State(if is_active { NodeState::Drained } else { NodeState::Active });
        world.spawn_on(hosts - 1, async move {
            drop(
                node.change(
                    vec![Change { node: node.id(), change }].into(),
                    None,
                    Force::On { named: Vec::new() },
                )
                .await,
            );
        });
    }
    struck
}
