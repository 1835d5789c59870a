//! The nodes that a sidecar knows, and the selection of the node for new connections. Time comes in as an argument.
//!
//! Invariant: all open connections lead to one cluster, because other clusters share only their global buckets with it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slipring_model::ClusterId;
use tokio::sync::watch;

/// A node or a cluster keeps its connections through an outage of this length, such as an election.
pub(super) const GRACE: Duration = Duration::from_secs(2);
/// A node is farther than another if its round trip takes twice as long, plus this margin.
const RTT_MARGIN: Duration = Duration::from_millis(2);
/// The number of probes before a node is left for its distance. Single round trips are noisy.
const RTT_SAMPLES_MIN: u32 = 5;

/// A member with the URLs of its ports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Endpoint {
    /// A random rank, so that sidecars spread over equally near nodes. It is the first field, and so decides the order.
    pub(super) rank: u64,
    pub(super) cluster: ClusterId,
    pub(super) http: String,
    pub(super) redis: String,
}

/// The result of the last probe, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    Ready,
    /// The node answers, and may still serve some buckets.
    Unready,
    Down,
    Unknown,
}

struct Member {
    health: Health,
    /// The last moment at which it counted as ready.
    ready_at: Instant,
    /// The shortest round trip, which load does not lengthen.
    rtt: Duration,
    rtt_samples: u32,
    /// Each relayed connection has a receiver, and closes at a message or when this sender is dropped.
    close: watch::Sender<()>,
}

pub(super) struct Pool {
    members: BTreeMap<Endpoint, Member>,
    selected: Option<Endpoint>,
    started_at: Instant,
    /// The number of seeds that have neither answered nor failed yet.
    pub(super) pending_seeds: usize,
}

impl Pool {
    pub(super) fn new(now: Instant, seeds: usize) -> Self {
        Self { members: BTreeMap::new(), selected: None, started_at: now, pending_seeds: seeds }
    }

    /// Replaces the members of a cluster. Returns the new ones.
    pub(super) fn set_members(
        &mut self,
        now: Instant,
        cluster: ClusterId,
        mut listed: Vec<Endpoint>,
    ) -> Vec<Endpoint> {
        self.members.retain(|known, _| known.cluster != cluster || listed.contains(known));
        listed.retain(|endpoint| !self.members.contains_key(endpoint));
        for endpoint in &listed {
            let member = Member {
                health: Health::Unknown,
                ready_at: now,
                rtt: Duration::MAX,
                rtt_samples: 0,
                close: watch::Sender::new(()),
            };
            self.members.insert(endpoint.clone(), member);
        }
        listed
    }

    pub(super) fn health(&self, endpoint: &Endpoint) -> Option<Health> {
        self.members.get(endpoint).map(|member| member.health)
    }

    pub(super) fn has_ready(&self, cluster: ClusterId) -> bool {
        self.members
            .iter()
            .any(|(endpoint, member)| endpoint.cluster == cluster && member.health == Health::Ready)
    }

    pub(super) fn selected(&self) -> Option<&Endpoint> {
        self.selected.as_ref()
    }

    /// The node for a new connection, and the signal that closes the connection.
    pub(super) fn route(&self) -> Option<(Endpoint, watch::Receiver<()>)> {
        let (endpoint, member) = self.members.get_key_value(self.selected.as_ref()?)?;
        (member.health < Health::Down).then(|| (endpoint.clone(), member.close.subscribe()))
    }

    /// Records the result of a probe, and selects again. `rtt` is present if the node has answered.
    pub(super) fn record(
        &mut self,
        now: Instant,
        endpoint: &Endpoint,
        health: Health,
        rtt: Option<Duration>,
    ) {
        let Some(member) = self.members.get_mut(endpoint) else { return };
        if member.health == Health::Ready || health == Health::Ready {
            member.ready_at = now;
        }
        member.health = health;
        if let Some(rtt) = rtt {
            member.rtt = member.rtt.min(rtt);
            member.rtt_samples = member.rtt_samples.saturating_add(1);
        }
        if let Some(best) = self.best(now).cloned() {
            self.close_others(now, &best);
            self.selected = Some(best);
        }
    }

    fn best(&self, now: Instant) -> Option<&Endpoint> {
        let Some(selected) = &self.selected else {
            // The first node to answer need not be in the nearest region.
            let is_pending = self.pending_seeds > 0
                || self.members.values().any(|member| member.health == Health::Unknown);
            return self.nearest(|_| true).filter(|_| !is_pending || now >= self.started_at + GRACE);
        };
        let is_local = |endpoint: &Endpoint| endpoint.cluster == selected.cluster;
        let local = self.nearest(is_local);
        let remote = self.nearest(|endpoint| !is_local(endpoint));
        let Some(remote) = remote.filter(|remote| self.health(remote) == Some(Health::Ready)) else {
            return local;
        };
        let stays = |member: &Member| match member.health {
            Health::Ready => {
                self.members.get(remote).is_none_or(|remote| !member.is_known_farther(remote.rtt))
            }
            _ => now < member.ready_at + GRACE,
        };
        if self.members.iter().any(|(endpoint, member)| is_local(endpoint) && stays(member)) {
            local
        } else {
            Some(remote)
        }
    }

    /// One of the nearest among the healthiest nodes, by preference the selected node.
    fn nearest(&self, is_eligible: impl Fn(&Endpoint) -> bool) -> Option<&Endpoint> {
        let usable = self
            .members
            .iter()
            .filter(|(endpoint, member)| is_eligible(endpoint) && member.health < Health::Down);
        let (health, rtt) = usable.clone().map(|(_, member)| (member.health, member.rtt)).min()?;
        let mut healthiest = usable.filter(|(_, member)| member.health == health);
        let kept = healthiest
            .clone()
            .find(|(endpoint, member)| self.selected() == Some(*endpoint) && !member.is_known_farther(rtt));
        kept.or_else(|| healthiest.find(|(_, member)| !member.is_farther(rtt))).map(|(endpoint, _)| endpoint)
    }

    /// Closes the connections to other clusters, and to nodes that have been worse than `best` for too long.
    fn close_others(&self, now: Instant, best: &Endpoint) {
        let best_health = self.health(best);
        for (endpoint, member) in &self.members {
            let has_failed = Some(member.health) > best_health && now >= member.ready_at + GRACE;
            if has_failed || endpoint.cluster != best.cluster {
                member.close.send_replace(());
            }
        }
    }
}

impl Member {
    fn is_farther(&self, rtt: Duration) -> bool {
        self.rtt.saturating_sub(RTT_MARGIN) / 2 > rtt
    }

    fn is_known_farther(&self, rtt: Duration) -> bool {
        self.rtt_samples >= RTT_SAMPLES_MIN && self.is_farther(rtt)
    }
}

#[cfg(test)]
mod tests {
    use super::Health::{Down, Ready, Unready};
    use super::*;

    /// Node 0 is in a far cluster. Nodes 1 and 2 are in a near one.
    fn endpoint(rank: u64) -> Endpoint {
        let cluster = ClusterId([u8::from(rank > 0); 16]);
        Endpoint { rank, cluster, http: String::new(), redis: String::new() }
    }

    /// Records a probe, and returns the node for new connections.
    fn probe(pool: &mut Pool, second: u64, rank: u64, health: Health) -> Option<u64> {
        let rtt = (health != Down).then(|| Duration::from_millis(if rank == 0 { 50 } else { 1 }));
        pool.record(pool.started_at + Duration::from_secs(second), &endpoint(rank), health, rtt);
        pool.route().map(|(endpoint, _)| endpoint.rank)
    }

    fn ready_pool() -> Pool {
        let now = Instant::now();
        let mut pool = Pool::new(now, 0);
        pool.set_members(now, endpoint(0).cluster, vec![endpoint(0)]);
        pool.set_members(now, endpoint(1).cluster, vec![endpoint(1), endpoint(2)]);
        for _ in 0..RTT_SAMPLES_MIN {
            assert_eq!(probe(&mut pool, 0, 0, Ready), None, "a nearer node may still answer");
        }
        assert_eq!([1, 2].map(|rank| probe(&mut pool, 0, rank, Ready)), [None, Some(1)]);
        pool
    }

    #[test]
    fn connections_survive_only_a_short_outage() {
        let mut pool = ready_pool();
        let (_, closed) = pool.route().unwrap();
        assert_eq!(probe(&mut pool, 10, 1, Down), Some(2));
        assert_eq!(probe(&mut pool, 11, 1, Ready), Some(2));
        probe(&mut pool, 20, 1, Unready);
        assert!(!closed.has_changed().unwrap());
        probe(&mut pool, 22, 1, Unready);
        assert!(closed.has_changed().unwrap());
    }

    #[test]
    fn far_region_serves_only_while_the_near_one_is_out() {
        let mut pool = ready_pool();
        assert_eq!([1, 2].map(|rank| probe(&mut pool, 10, rank, Down)), [Some(2), None]);
        assert_eq!([11, 12].map(|second| probe(&mut pool, second, 0, Ready)), [None, Some(0)]);
        let (_, closed) = pool.route().unwrap();
        assert_eq!([Unready, Ready].map(|health| probe(&mut pool, 13, 2, health)), [Some(0), Some(2)]);
        assert!(closed.has_changed().unwrap());
    }

    #[test]
    fn unready_node_is_better_than_none() {
        let mut pool = ready_pool();
        let (_, closed) = pool.route().unwrap();
        probe(&mut pool, 1, 0, Down);
        probe(&mut pool, 1, 2, Down);
        assert_eq!([1, 9].map(|second| probe(&mut pool, second, 1, Unready)), [Some(1); 2]);
        assert!(!closed.has_changed().unwrap());
    }
}
