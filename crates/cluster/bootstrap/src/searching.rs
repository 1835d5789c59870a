//! Finds members that have moved: a member that misses others asks its sources and the members that it reaches.
//!
//! All nodes may restart with new addresses, and then the layout helps none of them. Two nodes that both reach only a
//! third one must still find each other, because one of the two may lead.
//!
//! A node at an address counts as a member only if it proves that member's id. So a wrong source costs only time.

use std::sync::Arc;
use std::time::Duration;

use slipring_discovery::{Discovery, StaticSeeds};
use slipring_layout_group::LayoutGroup;
use slipring_membership::founding::Standing;
use slipring_model::{Backoff, NodeId, planted};
use slipring_peering::{Peering, outdates};
use slipring_ring::{Layout, NodeEntry, NodeState};
use slipring_tasks::{Boxed, coarse_sleep, join_all};
use slipring_wire::{Members, WhichMembers};

use crate::bootstrap::{Bootstrap, Protection};

/// The interval at which a member checks for missing members.
const INTERVAL: Duration = Duration::from_millis(500);
/// The time for which members must be missing before a search starts.
const PATIENCE: Duration = Duration::from_secs(2);
/// The longest delay between two searches, while this member reaches a majority and while it does not.
const DELAY_MAX: Duration = Duration::from_secs(60);
const MINORITY_DELAY_MAX: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), DELAY_MAX);
/// The time that a reachable member has to report the addresses of others.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Searches for moved members and for rival clusters, and learns whether this node was given up, until the node stops.
pub fn run(bootstrap: Arc<Bootstrap>, group: LayoutGroup, sources: Arc<dyn Discovery>) -> Boxed<'static, ()> {
    Boxed::new(async move {
        let sources = sources.as_ref();
        tokio::join!(
            find_moved(&bootstrap, &group, sources),
            bootstrap.watch_sources(sources),
            bootstrap.await_ticket()
        );
    })
}

/// Searches whenever members have been missing for a while.
async fn find_moved(bootstrap: &Bootstrap, group: &LayoutGroup, sources: &dyn Discovery) {
    let peering = &bootstrap.peering;
    let mut search_at = None;
    let mut backoff = BACKOFF;
    loop {
        coarse_sleep(INTERVAL).await;
        let Some(layout) = peering.layout() else { continue };
        let (reached, missed) = divide(&layout, peering.own.id, |node| peering.is_reachable(node));
        // Planted bug: a node never searches for members that have new addresses.
        if missed.is_empty() || planted("NeverSearch") {
            search_at = None;
            backoff.reset();
            continue;
        }
        let now = peering.now();
        if now < *search_at.get_or_insert(now.after(PATIENCE)) {
            continue;
        }
        let reports = reports_of(peering, &reached).await;
        // A connection outlasts its authority. So a member with a later layout does not confirm the authority of this node.
        let is_ahead =
            |node: &NodeId| reports.iter().any(|(by, told)| by == node && told.epoch > layout.epoch());
        let confirming: Vec<NodeId> = reached.iter().copied().filter(|node| !is_ahead(node)).collect();
        let mut addresses = addresses_in(reports, &missed);
        addresses.extend(sources.candidates().await);
        if bootstrap.wanted.protection != Protection::Open {
            // Members refuse the connections of this node if it has missed a change of their authority, but not its questions.
            let known = missed.iter().filter_map(|node| layout.nodes().get(node));
            addresses.extend(known.map(|entry| entry.addresses.peer.clone()));
        }
        addresses.retain(|address| !address.is_empty());
        addresses.sort();
        addresses.dedup();
        search(
            bootstrap,
            &layout,
            addresses,
            reaches_voters(&group.status().voters, peering.own.id, &confirming),
        )
        .await;
        let has_majority = reached.len() + 1 > missed.len();
        let longest = if has_majority { DELAY_MAX } else { MINORITY_DELAY_MAX };
        search_at = Some(peering.now().after(backoff.delay().min(longest)));
        backoff.increase_up_to(longest);
    }
}

/// Asks reachable members for the members in their layouts. Silent ones are left out.
async fn reports_of(peering: &Peering, reached: &[NodeId]) -> Vec<(NodeId, Members)> {
    let asked = reached.iter().map(|node| peering.ask(*node, WhichMembers, ANSWER_TIMEOUT));
    let answers = reached.iter().zip(join_all(asked).await);
    answers.filter_map(|(node, answer)| Some((*node, answer.ok()?))).collect()
}

/// The addresses of missing members in these reports.
fn addresses_in(reports: Vec<(NodeId, Members)>, missed: &[NodeId]) -> Vec<String> {
    let told = reports.into_iter().flat_map(|(_, members)| members.nodes);
    let of_missed = told.filter(|(node, _)| missed.contains(node)).map(|(_, address)| address);
    of_missed.filter(|address| StaticSeeds::new([address.clone()]).is_ok()).collect()
}

/// Introduces this node at each address, and notes the members that have moved there.
///
/// A majority of the voters decides on the authority of the cluster. If this node reaches a majority without a later layout,
/// it believes no single member that reports another authority.
async fn search(bootstrap: &Bootstrap, layout: &Layout, addresses: Vec<String>, reaches_voters: bool) {
    let peering = &bootstrap.peering;
    for answer in bootstrap.introductions.survey(addresses).await.answers {
        let Standing { node, incarnation, cluster, .. } = answer.standing;
        if let Some(ticket) = answer.ticket.filter(|_| cluster == Some(layout.cluster())) {
            return peering.tasks.fail(bootstrap.accept(&ticket).to_string());
        }
        if let Some(proof) = answer.latest_start.filter(|proof| outdates(proof, &peering.own)) {
            let is_in_place =
                layout.nodes().get(&node).is_some_and(|entry| entry.addresses.peer == answer.own_address);
            bootstrap.heard_of_later_start(&proof, is_in_place);
        }
        // A copy of an older data directory has the same key.
        let is_current = layout.nodes().get(&node).is_some_and(|entry| entry.incarnation <= incarnation);
        if is_current && cluster == Some(layout.cluster()) && !peering.is_reachable(node) {
            peering.found_at(node, &answer.address, layout);
            if bootstrap.wanted.protection != Protection::Open && !reaches_voters {
                bootstrap.learn_authority(node, &answer.address).await;
            }
        }
    }
}

/// Whether this node and the reached ones contain a majority of the nodes that vote on the layout.
fn reaches_voters(voters: &[NodeId], me: NodeId, reached: &[NodeId]) -> bool {
    voters.iter().filter(|node| **node == me || reached.contains(node)).count() * 2 > voters.len()
}

/// Divides the other members into reachable and missing ones.
fn divide(layout: &Layout, me: NodeId, is_reachable: impl Fn(NodeId) -> bool) -> (Vec<NodeId>, Vec<NodeId>) {
    let is_other =
        |(node, entry): &(&NodeId, &NodeEntry)| **node != me && entry.role.state != NodeState::Lost;
    layout.nodes().iter().filter(is_other).map(|(node, _)| *node).partition(|node| is_reachable(*node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use slipring_samples::give_state;
    use slipring_samples::{layout, node};

    #[test]
    fn majority_of_members_may_lack_the_voters() {
        let layout = layout(7);
        let others: Vec<NodeId> =
            layout.nodes().keys().filter(|node| !layout.voters().contains(node)).copied().collect();
        let voters: Vec<NodeId> = layout.voters().into_iter().collect();
        let [one, two, three, ..] = voters[..] else { panic!("five vote") };
        assert!(!reaches_voters(&voters, others[0], &[others[1], one, two]));
        assert!(
            reaches_voters(&voters, one, &[two, three]) && !reaches_voters(&voters, one, &[two, others[0]])
        );
    }

    #[test]
    fn lost_members_and_the_node_itself_are_never_missing() {
        let mut layout = layout(4);
        give_state(&mut layout, 4, NodeState::Lost);
        let divided = divide(&layout, node(1), |other| other == node(2));
        assert_eq!(divided, (vec![node(2)], vec![node(3)]));
        assert_eq!(divide(&layout, node(1), |_| true).1, []);
    }
}
