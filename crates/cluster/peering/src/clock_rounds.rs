//! The rounds in which this node asks the members for the time on their clocks.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::NodeId;
use slipring_ring::{NodeEntry, NodeState};
use slipring_tasks::{Boxed, coarse_sleep, join_all};
use slipring_wire::{Reply, Request};

use crate::clocks::{ANSWER_TIMEOUT, Input};
use crate::peering::Peering;

/// The interval between two comparisons of clocks, and the shorter interval until the first comparison is complete.
const ROUNDS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_millis(20));
/// After the cluster has agreed to its start, a node waits this long for the first comparison before it serves.
const PATIENCE: Duration = Duration::from_secs(1);
/// If the clocks that answer differ, it waits this long for a member that can tell which of them is right.
const DISPUTE_PATIENCE: Duration = Duration::from_secs(3);

/// Compares clocks until the node stops.
pub fn run(peering: Arc<Peering>) -> Boxed<'static, ()> {
    Boxed::new(async move {
        let time = &peering.time;
        let mut agreed_since = None;
        loop {
            let round = if time.is_compared() { ROUNDS.0 } else { ROUNDS.1 };
            let questions = begin_round(&peering).into_iter().map(|peer| ask(&peering, peer));
            tokio::join!(join_all(questions), coarse_sleep(round));
            if peering.starts.is_agreed() {
                let since = *agreed_since.get_or_insert(time.now());
                let patience = if time.judgement().is_disputed { DISPUTE_PATIENCE } else { PATIENCE };
                let is_over = time.now().since(since) >= patience;
                if is_over || time.knows_majority() && time.confirmed_us().is_some() {
                    time.finish_comparison();
                }
            }
        }
    })
}

/// Reads this node's own clock. Returns the members to ask now.
fn begin_round(peering: &Peering) -> Vec<NodeId> {
    let Some(layout) = peering.layout() else { return Vec::new() };
    let time = &peering.time;
    let before = time.now();
    let wall_us = time.wall_us();
    let now = time.now();
    if now.since(before) > ANSWER_TIMEOUT {
        return Vec::new();
    }
    // A lost member never answers again.
    let is_there = |(_, entry): &(&NodeId, &NodeEntry)| entry.role.state != NodeState::Lost;
    let members = layout.nodes().iter().filter(is_there).map(|(node, _)| *node).collect();
    time.compare(now, Input::Ticked { wall_us, members })
}

async fn ask(peering: &Peering, peer: NodeId) {
    let asked = peering.now();
    if !peering.is_reachable(peer) {
        return;
    }
    if let Some(Reply::Clock { wall_us, .. }) = peering.request(peer, Request::Clock, ANSWER_TIMEOUT).await {
        peering.time.compare(peering.now(), Input::Told { peer, wall_us, asked });
        if peering.time.confirmed_us().is_none() {
            ask_for_agreed_time(peering, peer).await;
        }
    }
}

/// A member that has run for longer may remember which of the clocks a majority has confirmed.
async fn ask_for_agreed_time(peering: &Peering, peer: NodeId) {
    let asked = peering.now();
    if let Some(Reply::Count(time_us)) = peering.request(peer, Request::AgreedTime, ANSWER_TIMEOUT).await {
        peering.time.compare(peering.now(), Input::Confirmed { time_us, asked });
    }
}
