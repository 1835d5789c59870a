//! The changes of a succession, and the reasons to wait with them.

use slipring_model::{BucketId, ClusterId, StorageId, Versions};

use super::*;
use crate::layout::{Addresses, Command, Role, Spread};

/// The node that loses its directory, and its successors.
const OLD: u8 = 2;
const NEW: u8 = 20;
const NEWER: u8 = 21;
const ADDRESS: &str = "host:2";

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn entry(number: u8, host: u8, state: NodeState) -> NodeEntry {
    NodeEntry {
        storage: StorageId([number; 16]),
        incarnation: 1,
        boot: 1,
        raft_id: 1,
        addresses: Addresses { peer: format!("host:{host}"), ..Addresses::default() },
        role: Role { zone: "z".to_owned(), weight: 100 + u32::from(number), state },
        versions: Versions { oldest: 3, newest: 4 },
        signature: None,
    }
}

fn apply(layout: &mut Layout, command: &Command) {
    layout.apply(layout.epoch() + 10, command).expect("it is possible");
}

fn arrive(layout: &mut Layout) {
    let moves = layout.moves().map(|(id, _)| id).collect();
    apply(layout, &Command::Arrived { moves });
}

fn change(layout: &mut Layout, changes: Vec<Change>) {
    apply(layout, &Changes::from(changes).command(None));
}

fn state(number: u8, state: NodeState) -> Change {
    Change { node: node(number), change: NodeChange::State(state) }
}

fn cluster(nodes: u8) -> Layout {
    let mut layout = Layout::found(ClusterId::default(), 4, (node(1), entry(1, 1, NodeState::Active)));
    for number in 2..=nodes {
        let entry = entry(number, number, NodeState::Active);
        apply(&mut layout, &Command::AddNode { node: node(number), entry });
        arrive(&mut layout);
    }
    layout
}

fn succeed(layout: &mut Layout, number: u8) -> Succession {
    apply(layout, &Command::AddNode { node: node(number), entry: entry(number, OLD, NodeState::Drained) });
    Succession::of(layout, node(number)).expect("it has a predecessor")
}

fn objection_while_down(mut layout: Layout, down: &[u8]) -> Option<String> {
    let changes = succeed(&mut layout, NEW).changes(&layout, node(NEW));
    let is_up = |id: NodeId| !down.iter().any(|number| node(*number) == id);
    objection_to_succession(&layout, &changes, is_up).expect("it is possible")
}

#[test]
fn successor_gets_only_the_role_and_copies_of_the_lost_node() {
    let mut layout = cluster(5);
    let role = layout.nodes().get(&node(OLD)).map(|entry| entry.role.clone());
    let succession = succeed(&mut layout, NEW);
    assert_eq!(succession.predecessors(&layout, node(NEW)), [node(OLD)]);
    let changes = succession.changes(&layout, node(NEW));
    let plan = layout.plan(&changes.clone().into()).expect("it is possible");
    assert!(!plan.moves.is_empty());
    for moved in plan.moves {
        let only = |of: &[NodeId], without: &[NodeId]| -> Vec<NodeId> {
            of.iter().filter(|node| !without.contains(node)).copied().collect()
        };
        assert_eq!(
            (only(&moved.from, &moved.to), only(&moved.to, &moved.from)),
            (vec![node(OLD)], vec![node(NEW)])
        );
    }
    change(&mut layout, changes);
    assert_eq!(layout.nodes().get(&node(NEW)).map(|entry| entry.role.clone()), role);
    assert_eq!(succession.changes(&layout, node(NEW)), [], "a start after a crash finds nothing to do");
}

#[test]
fn node_without_an_earlier_member_at_its_address_succeeds_none() {
    let mut layout = cluster(3);
    apply(&mut layout, &Command::AddNode { node: node(9), entry: entry(9, 9, NodeState::Drained) });
    assert_eq!(Succession::of(&layout, node(9)), None);
    succeed(&mut layout, NEW);
    assert!(predecessors(&layout, node(OLD), ADDRESS).is_empty(), "a later member is no predecessor");
    assert!(predecessors(&layout, node(NEW), "").is_empty());
}

#[test]
fn successor_of_a_drained_node_gets_no_share() {
    let mut layout = cluster(4);
    change(&mut layout, vec![state(OLD, NodeState::Drained)]);
    arrive(&mut layout);
    let succession = succeed(&mut layout, NEW);
    let changes = succession.changes(&layout, node(NEW));
    assert_eq!(changes, [state(OLD, NodeState::Lost)]);
    change(&mut layout, changes);
    assert_eq!(succession.changes(&layout, node(NEW)), []);
}

#[test]
fn successor_takes_a_share_if_another_gave_up_its_predecessor() {
    let mut layout = cluster(4);
    let succession = succeed(&mut layout, NEW);
    change(&mut layout, vec![state(OLD, NodeState::Lost)]);
    assert_eq!(succession.changes(&layout, node(NEW)), [state(NEW, NodeState::Active)]);
}

#[test]
fn successor_that_held_nothing_is_given_up_for_the_next() {
    let mut layout = cluster(3);
    assert_eq!(giving_up_failed_successors(&layout, node(NEW), ADDRESS), []);
    succeed(&mut layout, NEW);
    assert_eq!(giving_up_failed_successors(&layout, node(NEWER), ADDRESS), [state(NEW, NodeState::Lost)]);
    let changes = succeed(&mut layout, NEWER).changes(&layout, node(NEWER));
    let replaces = Change { node: node(NEWER), change: NodeChange::Replaces(node(OLD)) };
    assert_eq!(changes, [replaces, state(NEW, NodeState::Lost)]);
}

#[test]
fn successor_that_is_lost_during_its_moves_has_a_successor() {
    let mut layout = cluster(3);
    let changes = succeed(&mut layout, NEW).changes(&layout, node(NEW));
    change(&mut layout, changes);
    let changes = succeed(&mut layout, NEWER).changes(&layout, node(NEWER));
    assert_eq!(changes, [Change { node: node(NEWER), change: NodeChange::Replaces(node(NEW)) }]);
    let is_up = |id| id != node(OLD) && id != node(NEW);
    assert_eq!(objection_to_succession(&layout, &changes, is_up), Ok(None));
}

#[test]
fn succession_waits_while_it_could_cost_data() {
    assert_eq!(objection_while_down(cluster(5), &[OLD]), None);
    let told = |layout, down: &[u8]| objection_while_down(layout, down).expect("an objection");
    assert!(told(cluster(5), &[]).contains("answers"));
    assert!(told(cluster(5), &[OLD, 3]).contains("only on nodes that do not answer"));
    let mut single = cluster(3);
    let spreads = vec![Spread { bucket: BucketId(0), replicas: 1 }];
    apply(&mut single, &Changes { nodes: Vec::new(), spreads }.command(None));
    arrive(&mut single);
    assert!(told(single, &[OLD]).contains("may lose writes"));
}
