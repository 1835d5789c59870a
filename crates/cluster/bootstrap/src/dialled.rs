//! Looks for rival clusters for as long as a node runs: among the nodes that dial its address, and at its join addresses.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slipring_discovery::{Discovery, StaticSeeds};
use slipring_model::{Backoff, ClusterId, Moment, NodeId};
use slipring_ring::{Layout, clone_id};
use slipring_tasks::{coarse_sleep, join_all};
use slipring_wire::Hello;

use crate::bootstrap::{Bootstrap, Protection};
use crate::introduction::{ClusterFacts, Unmet};
use crate::rival::{Rival, Sighting};

/// For this time after it has founded a cluster, a node that is still alone gives way to any rival.
const YOUNG_FOR: Duration = Duration::from_secs(60);
/// The pause between two questions to nodes that keep dialling.
const CONFIRMATION_PAUSE: Duration = Duration::from_secs(2);
/// The delays between two looks at the join addresses, and the most addresses in one look.
const LOOKS: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(60));
const LOOKED_AT_MAX: usize = 8;
/// A join address counts as that of another cluster after this many refusals in a row.
const REFUSALS_NEEDED: usize = 3;

impl Bootstrap {
    /// Notes that a node has dialled this node's address. Members dial the addresses in their layout.
    ///
    /// Any stranger can found a cluster and dial. So only a dial from a node with a certificate of the same authority can stop this
    /// node. A young founder without a token cannot tell the two apart, and gives way to either.
    pub fn was_dialled(self: &Arc<Self>, by: &Hello, is_trusted: bool) {
        let Some(cluster) = by.cluster.filter(|cluster| self.is_other(*cluster)) else { return };
        let is_young = self.is_young();
        let is_member = self.introductions.cluster().is_some();
        let has_address = StaticSeeds::new([by.peer_address.clone()]).is_ok();
        if by.node == self.peering.own.id || !has_address || !is_young && !is_member {
            return;
        }
        let protection = self.wanted.protection;
        if is_member {
            self.rivals.note_dial(cluster, &by.peer_address);
        }
        if !is_trusted && (protection == Protection::WithToken || !is_young) {
            return self.rivals.warn_of_stranger(&by.peer_address, cluster);
        }
        if !self.rivals.begin() {
            return;
        }
        let (bootstrap, node, address) = (Arc::clone(self), by.node, by.peer_address.clone());
        self.peering.tasks.spawn("rival", async move {
            let facts = bootstrap.ask_member(&address, node, cluster).await;
            let prevails = facts.is_some_and(|facts| is_young || bootstrap.is_outranked_by(facts));
            if !prevails && !is_young {
                coarse_sleep(CONFIRMATION_PAUSE).await;
            }
            let own_address = bootstrap.peering.own.addresses.peer.clone();
            bootstrap.rivals.end(prevails.then_some(Rival { own_address, address, cluster }));
            bootstrap.report_rival();
        });
    }

    /// Asks the nodes at the join addresses for their clusters, until the node stops. Connected members are left out.
    pub(crate) async fn watch_sources(&self, sources: &dyn Discovery) {
        let mut delays = LOOKS;
        let mut looked_at = 0;
        loop {
            coarse_sleep(delays.next_delay()).await;
            let Some(layout) = self.peering.layout() else { continue };
            let mut addresses = sources.candidates().await;
            for (_, entry) in layout.nodes().iter().filter(|(node, _)| self.peering.is_reachable(**node)) {
                addresses.retain(|address| *address != entry.addresses.peer);
            }
            let mut rivals = self.rivals.listed();
            rivals.retain(|address, _| addresses.contains(address));
            let first = looked_at % addresses.len().max(1);
            addresses.rotate_left(first);
            addresses.truncate(LOOKED_AT_MAX);
            looked_at += addresses.len();
            let clusters = join_all(addresses.iter().map(|address| self.cluster_at(address, &layout))).await;
            for (address, cluster) in addresses.into_iter().zip(clusters) {
                match cluster.filter(|cluster| self.is_other(*cluster)) {
                    Some(cluster) => rivals.insert(address, cluster),
                    None => rivals.remove(&address),
                };
            }
            self.rivals.set_listed(rivals);
        }
    }

    /// A cluster with another authority does not tell its id. Its address then gives the id by which an operator dismisses it.
    async fn cluster_at(&self, address: &str, layout: &Layout) -> Option<ClusterId> {
        for _ in 0..REFUSALS_NEEDED {
            match self.introductions.introduce(address).await {
                Ok(told) => return told.standing.cluster,
                Err(Unmet::Paused(_) | Unmet::Silent(_)) => return None,
                // A node that is about to join has no certificate yet.
                Err(Unmet::Refused(_)) => coarse_sleep(CONFIRMATION_PAUSE).await,
            }
        }
        let is_of_member = layout.nodes().values().any(|entry| entry.addresses.peer == address);
        (!is_of_member).then(|| clone_id(layout.cluster(), address))
    }

    /// A sentence for each other cluster that this node has met, unless an operator has dismissed it.
    #[must_use]
    pub fn rival_alerts(&self) -> Vec<String> {
        let me = self.peering.own.id.short();
        let alert = |(cluster, sighting): (ClusterId, Sighting)| {
            let meeting = match sighting {
                Sighting::Dials(address) => {
                    format!("{address} looks for one of its members at the address of node {me}")
                }
                Sighting::Listed(address) => format!("node {me} has found it at its join address {address}"),
            };
            format!(
                "another cluster runs beside this one: {meeting}. If both should be one, clients may see different data in each: see \
                 `slipring status` there. If they are unrelated, run `slipring dismiss {cluster}`"
            )
        };
        self.rivals
            .sightings()
            .into_iter()
            .filter(|(cluster, _)| self.is_other(*cluster))
            .map(alert)
            .collect()
    }

    fn is_other(&self, cluster: ClusterId) -> bool {
        self.introductions.cluster() != Some(cluster)
            && self.peering.layout().is_none_or(|layout| !layout.has_dismissed(cluster))
    }

    fn is_young(&self) -> bool {
        self.rivals.is_founding.load(Ordering::Acquire)
            && self.peering.now().since(Moment::default()) < YOUNG_FOR
            && self.peering.layout().is_none_or(|layout| layout.nodes().len() == 1)
    }

    /// Whether another cluster lives, and was there first. This one was then probably founded by one of its nodes, on an empty disk.
    fn is_outranked_by(&self, other: ClusterFacts) -> bool {
        other.has_majority
            && self.peering.layout().is_some_and(|layout| other.founded_ms < layout.founded_ms())
    }

    /// `None` unless a member of `cluster` answers at its address. A refusal counts as an answer, because the member trusts another
    /// authority.
    async fn ask_member(&self, address: &str, node: NodeId, cluster: ClusterId) -> Option<ClusterFacts> {
        match self.introductions.introduce(address).await {
            Ok(told) => {
                ((told.standing.node, told.standing.cluster) == (node, Some(cluster))).then_some(told.facts)
            }
            Err(Unmet::Refused(_)) => Some(ClusterFacts::default()),
            Err(Unmet::Paused(_) | Unmet::Silent(_)) => None,
        }
    }
}
