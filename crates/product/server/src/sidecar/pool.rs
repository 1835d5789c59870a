//! The nodes that a sidecar knows, and the connections to each. Time comes in as an argument.
//!
//! Invariant: all open connections lead to one cluster, because other clusters share only their global buckets with it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slipring_apps::regions::Choice;
pub(super) use slipring_apps::regions::{GRACE, Health};
use slipring_model::ClusterId;
use tokio::sync::watch;

/// A member with the URLs of its ports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Endpoint {
    /// A random rank, so that sidecars spread over equally near nodes. It is the first field, and so decides the order.
    pub(super) rank: u64,
    pub(super) cluster: ClusterId,
    pub(super) http: String,
    pub(super) redis: String,
}

/// The way of a new connection.
pub(super) struct Route {
    pub(super) endpoint: Endpoint,
    /// Whether the node must reject writes to its local buckets.
    pub(super) needs_global_writes: bool,
    /// The signal that closes the connection.
    pub(super) closed: watch::Receiver<()>,
}

pub(super) struct Pool {
    choice: Choice<Endpoint>,
    /// Each relayed connection has a receiver, and closes at a message or when its sender is dropped.
    members: BTreeMap<Endpoint, watch::Sender<()>>,
    needs_global_writes: bool,
    started_at: Instant,
    /// The number of seeds that have neither answered nor failed yet.
    pub(super) pending_seeds: usize,
}

impl Pool {
    pub(super) fn new(now: Instant, seeds: usize) -> Self {
        Self {
            choice: Choice::default(),
            members: BTreeMap::new(),
            needs_global_writes: false,
            started_at: now,
            pending_seeds: seeds,
        }
    }

    /// Returns whether this is a change. A change closes all connections, because each keeps the rule with which it began.
    pub(super) fn set_needs_global_writes(&mut self, needs_global_writes: bool) -> bool {
        let is_change = self.needs_global_writes != needs_global_writes;
        self.needs_global_writes = needs_global_writes;
        if is_change {
            for close in self.members.values() {
                close.send_replace(());
            }
        }
        is_change
    }

    /// Replaces the members of a cluster. Returns the new ones.
    pub(super) fn set_members(
        &mut self,
        now: Instant,
        cluster: ClusterId,
        mut listed: Vec<Endpoint>,
    ) -> Vec<Endpoint> {
        self.members.retain(|known, _| known.cluster != cluster || listed.contains(known));
        self.choice.retain(|known| self.members.contains_key(known));
        listed.retain(|endpoint| !self.members.contains_key(endpoint));
        for endpoint in &listed {
            self.choice.insert(now, endpoint.clone(), cluster);
            self.members.insert(endpoint.clone(), watch::Sender::new(()));
        }
        listed
    }

    pub(super) fn health(&self, endpoint: &Endpoint) -> Option<Health> {
        self.choice.health(endpoint)
    }

    pub(super) fn has_ready(&self, cluster: ClusterId) -> bool {
        self.members.keys().any(|known| known.cluster == cluster && self.health(known) == Some(Health::Ready))
    }

    pub(super) fn selected(&self) -> Option<&Endpoint> {
        self.choice.selected()
    }

    pub(super) fn route(&self) -> Option<Route> {
        let (endpoint, close) = self.members.get_key_value(self.selected()?)?;
        (self.health(endpoint)? < Health::Down).then(|| Route {
            endpoint: endpoint.clone(),
            needs_global_writes: self.needs_global_writes,
            closed: close.subscribe(),
        })
    }

    /// Records the result of a probe, and selects again. `rtt` is present if the node has answered.
    pub(super) fn record(
        &mut self,
        now: Instant,
        endpoint: &Endpoint,
        health: Health,
        rtt: Option<Duration>,
    ) {
        self.choice.record(now, endpoint, health, rtt);
        if self.awaits_first_probes(now) || self.choice.select(now).is_none() {
            return;
        }
        for (endpoint, close) in &self.members {
            if self.choice.must_leave(now, endpoint) {
                close.send_replace(());
            }
        }
    }

    /// The first node to answer need not be in the nearest region.
    fn awaits_first_probes(&self, now: Instant) -> bool {
        let is_pending = self.pending_seeds > 0
            || self.members.keys().any(|known| self.health(known) == Some(Health::Unknown));
        self.selected().is_none() && is_pending && now < self.started_at + GRACE
    }
}

#[cfg(test)]
mod tests {
    use slipring_apps::regions::RTT_SAMPLES_MIN;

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
        pool.route().map(|route| route.endpoint.rank)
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
        let closed = pool.route().unwrap().closed;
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
        let closed = pool.route().unwrap().closed;
        assert_eq!([Unready, Ready].map(|health| probe(&mut pool, 13, 2, health)), [Some(0), Some(2)]);
        assert!(closed.has_changed().unwrap());
    }

    #[test]
    fn unready_node_is_better_than_none() {
        let mut pool = ready_pool();
        let closed = pool.route().unwrap().closed;
        probe(&mut pool, 1, 0, Down);
        probe(&mut pool, 1, 2, Down);
        assert_eq!([1, 9].map(|second| probe(&mut pool, second, 1, Unready)), [Some(1); 2]);
        assert!(!closed.has_changed().unwrap());
    }
}
