//! The faults of a federation, and the work of its operators during them.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use parking_lot::Mutex;

use super::clusters::Clusters;
use crate::violation::Violation;

/// How long faults strike, and how long one lasts at most, in milliseconds.
const STORM_MS: u64 = 16_000;
const LASTING_MS_MAX: u64 = 5_000;
const STEP_MS: u64 = 20;

/// The end of a fault.
enum Remedy {
    Start(usize),
    Resume(usize),
    Unblock(usize, usize),
}

struct Storm {
    rng: Rng,
    remedies: Vec<(u64, Remedy)>,
    /// Invitations, each with the cluster that should use it.
    invitations: Arc<Mutex<Vec<(usize, String)>>>,
}

/// Runs the storm. Faults that outlast it stay in place. With `may_remove`, clusters also leave the federation.
pub(super) fn rage(clusters: &mut Clusters<'_>, may_remove: bool) -> Result<(), Violation> {
    let rng = Rng::with_seed(clusters.world.seed ^ 0x6665_6465_7261_7465);
    let mut storm = Storm { rng, remedies: Vec::new(), invitations: Arc::default() };
    // Some runs have few faults, so that fast rounds meet changes of the members.
    let one_in = storm.rng.u32(30..150);
    for _ in 0..STORM_MS / STEP_MS {
        storm.end_faults(clusters);
        if storm.rng.u32(..one_in) == 0 {
            storm.strike(clusters);
        }
        if storm.rng.u32(..100) == 0 {
            storm.operate(clusters, may_remove);
        }
        storm.join(clusters);
        clusters.run_for(STEP_MS)?;
    }
    Ok(())
}

/// Runs a storm without operators, in which the ways between clusters differ in length. So a write often overtakes one that it has seen.
pub(super) fn reorder(clusters: &mut Clusters<'_>, storm_ms: u64) -> Result<(), Violation> {
    let rng = Rng::with_seed(clusters.world.seed);
    let mut storm = Storm { rng, remedies: Vec::new(), invitations: Arc::default() };
    for (from, to) in clusters.ways(|from, to| from != to) {
        clusters.world.network.slow(from, to, if storm.rng.u8(..4) == 0 { 200 } else { 15 });
    }
    for _ in 0..storm_ms / STEP_MS {
        storm.end_faults(clusters);
        if storm.rng.u32(..100) == 0 {
            storm.strike(clusters);
        }
        clusters.run_for(STEP_MS)?;
    }
    Ok(())
}

impl Storm {
    fn end_faults(&mut self, clusters: &mut Clusters<'_>) {
        let now_ms = clusters.world.journal.now_ms();
        for (_, remedy) in self.remedies.extract_if(.., |(due_ms, _)| *due_ms <= now_ms) {
            match remedy {
                Remedy::Start(host) => clusters.start(host),
                Remedy::Resume(host) => clusters.world.resume(host),
                Remedy::Unblock(from, to) => clusters.world.network.unblock(from, to),
            }
        }
    }

    fn strike(&mut self, clusters: &mut Clusters<'_>) {
        let end_ms = clusters.world.journal.now_ms() + self.rng.u64(100..LASTING_MS_MAX);
        let [cluster, other] = [(); 2].map(|()| self.rng.usize(..clusters.hosts.len()));
        let host = self.rng.usize(clusters.hosts_of(cluster));
        let (kind, killed, ways) = match self.rng.u8(..7) {
            0 | 1 => ("nodes killed", host..host + 1, Vec::new()),
            2 | 3 => ("clusters killed", clusters.hosts_of(cluster), Vec::new()),
            4 => ("clusters cut off", 0..0, clusters.ways(|from, to| (from == cluster) != (to == cluster))),
            5 => (
                "links cut in one direction",
                0..0,
                clusters.ways(|from, to| from != to && (from, to) == (cluster, other)),
            ),
            _ => {
                clusters.world.host(host).is_paused = true;
                clusters.world.network.set_paused(host, true);
                self.remedies.push((end_ms, Remedy::Resume(host)));
                ("pauses", 0..0, Vec::new())
            }
        };
        clusters.world.journal.note(format_args!("{kind}: host {host} of cluster {cluster}, until {end_ms}"));
        clusters.world.journal.count(kind, 1);
        for host in killed {
            clusters.world.kill(host, self.rng.bool());
            self.remedies.push((end_ms, Remedy::Start(host)));
        }
        for (from, to) in ways {
            clusters.world.network.block(from, to);
            self.remedies.push((end_ms, Remedy::Unblock(from, to)));
        }
    }

    /// Rotates an authority, or lets a member invite or remove one of the last two clusters. The first two always stay.
    fn operate(&mut self, clusters: &mut Clusters<'_>, may_remove: bool) {
        let (member, other, choice) = (self.rng.usize(..2), self.rng.usize(2..4), self.rng.u8(..5));
        let host = self.rng.usize(clusters.hosts_of(member));
        let (Ok(federation), Some(node)) = (clusters.federation(host), clusters.world.node(host)) else {
            return;
        };
        let target = clusters.world.node(clusters.host_of(other)).map(|node| node.cluster().to_string());
        let (invitations, journal) = (Arc::clone(&self.invitations), Arc::clone(&clusters.world.journal));
        clusters.world.spawn_on(host, async move {
            let (kind, done) = match (choice, target) {
                (0, _) => ("rotations", node.replace_authority().await),
                (1 | 2, Some(target)) if may_remove => {
                    ("removals", federation.remove(vec![target], false).await)
                }
                _ => {
                    let token = federation.invite(Duration::from_secs(600)).await;
                    ("invitations", token.map(|token| invitations.lock().push((other, token))))
                }
            };
            journal.note(format_args!("{kind}: on host {host}, for cluster {other}: {done:?}"));
            journal.count(kind, done.is_ok().into());
        });
    }

    fn join(&self, clusters: &mut Clusters<'_>) {
        let Some((cluster, token)) = self.invitations.lock().pop() else { return };
        let (host, journal) = (clusters.host_of(cluster), Arc::clone(&clusters.world.journal));
        let Ok(federation) = clusters.federation(host) else { return };
        clusters.world.spawn_on(host, async move {
            let joined = federation.join(&token).await;
            journal.note(format_args!("cluster {cluster} joins: {joined:?}"));
            journal.count("joins", joined.is_ok().into());
        });
    }
}
