//! Selects a node by its health and its round trip time. Time comes in as an argument.
//!
//! Invariant: the choice leaves a cluster only after an outage of [`GRACE`], or for a much nearer cluster. A client that moves may
//! miss its own latest writes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slipring_model::ClusterId;

/// A node or a cluster keeps its clients through an outage of this length, such as an election.
pub const GRACE: Duration = Duration::from_secs(2);
/// The number of probes before a node is left for its distance. Single round trips are noisy.
pub const RTT_SAMPLES_MIN: u32 = 5;
/// A node is farther than another if its round trip takes twice as long, plus this margin.
const RTT_MARGIN: Duration = Duration::from_millis(2);

/// The result of the last probe, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// The node reports that it is ready for clients.
    Ready,
    /// The node answers, and may still serve some buckets.
    Unready,
    /// The node does not answer.
    Down,
    /// The first probe has not ended.
    Unknown,
}

/// The known nodes, and the selected one. Among equally near nodes, the order of `N` decides.
pub struct Choice<N> {
    members: BTreeMap<N, Member>,
    selected: Option<N>,
    /// The cluster of the selected node, even if that node has left it.
    cluster: Option<ClusterId>,
}

struct Member {
    cluster: ClusterId,
    health: Health,
    /// The last moment at which it counted as ready.
    ready_at: Instant,
    /// The shortest round trip, which load does not lengthen.
    rtt: Duration,
    rtt_samples: u32,
}

impl<N> Default for Choice<N> {
    fn default() -> Self {
        Self { members: BTreeMap::new(), selected: None, cluster: None }
    }
}

impl<N: Ord + Clone> Choice<N> {
    /// Adds a node that was not probed yet.
    pub fn insert(&mut self, now: Instant, node: N, cluster: ClusterId) {
        let member =
            Member { cluster, health: Health::Unknown, ready_at: now, rtt: Duration::MAX, rtt_samples: 0 };
        self.members.insert(node, member);
    }

    /// Forgets the nodes for which `stays` is false.
    pub fn retain(&mut self, stays: impl Fn(&N) -> bool) {
        self.members.retain(|node, _| stays(node));
    }

    /// The health of a known node.
    pub fn health(&self, node: &N) -> Option<Health> {
        self.members.get(node).map(|member| member.health)
    }

    /// The last node that [`Self::select`] has found.
    pub fn selected(&self) -> Option<&N> {
        self.selected.as_ref()
    }

    /// Records the result of a probe. `rtt` is present if the node has answered.
    pub fn record(&mut self, now: Instant, node: &N, health: Health, rtt: Option<Duration>) {
        let Some(member) = self.members.get_mut(node) else { return };
        if member.health == Health::Ready || health == Health::Ready {
            member.ready_at = now;
        }
        member.health = health;
        if let Some(rtt) = rtt {
            member.rtt = member.rtt.min(rtt);
            member.rtt_samples = member.rtt_samples.saturating_add(1);
        }
    }

    /// Selects the best node, if there is a usable one.
    pub fn select(&mut self, now: Instant) -> Option<&N> {
        let (node, cluster) = self.best(now).map(|(node, member)| (node.clone(), member.cluster))?;
        self.cluster = Some(cluster);
        Some(self.selected.insert(node))
    }

    /// Whether the clients of a node must move: it is in another cluster, or has been worse than the selected node for too long.
    pub fn must_leave(&self, now: Instant, node: &N) -> bool {
        let best_health = self.selected().and_then(|best| self.health(best));
        self.members.get(node).is_none_or(|member| {
            let has_failed = Some(member.health) > best_health && now >= member.ready_at + GRACE;
            has_failed || Some(member.cluster) != self.cluster
        })
    }

    fn best(&self, now: Instant) -> Option<(&N, &Member)> {
        let Some(cluster) = self.cluster else { return self.nearest(|_| true) };
        let local = self.nearest(|member| member.cluster == cluster);
        let remote = self.nearest(|member| member.cluster != cluster);
        let Some((_, rival)) = remote.filter(|(_, member)| member.health == Health::Ready) else {
            return local;
        };
        let stays = |member: &Member| match member.health {
            Health::Ready => !member.is_known_farther(rival.rtt),
            _ => now < member.ready_at + GRACE,
        };
        if self.members.values().any(|member| member.cluster == cluster && stays(member)) {
            local
        } else {
            remote
        }
    }

    /// One of the nearest among the healthiest nodes, by preference the selected node.
    fn nearest(&self, is_eligible: impl Fn(&Member) -> bool) -> Option<(&N, &Member)> {
        let usable =
            self.members.iter().filter(|(_, member)| is_eligible(member) && member.health < Health::Down);
        let (health, rtt) = usable.clone().map(|(_, member)| (member.health, member.rtt)).min()?;
        let mut healthiest = usable.filter(|(_, member)| member.health == health);
        let kept = healthiest
            .clone()
            .find(|(node, member)| self.selected() == Some(*node) && !member.is_known_farther(rtt));
        kept.or_else(|| healthiest.find(|(_, member)| member.rtt <= as_near_as(rtt)))
    }
}

impl Member {
    fn is_known_farther(&self, rtt: Duration) -> bool {
        self.rtt_samples >= RTT_SAMPLES_MIN && self.rtt > as_near_as(rtt)
    }
}

/// The longest round trip that counts as equal to `rtt`.
pub(super) fn as_near_as(rtt: Duration) -> Duration {
    rtt.saturating_mul(2).saturating_add(RTT_MARGIN)
}
