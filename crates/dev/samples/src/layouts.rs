//! Layouts and views that unit tests look at. Nodes are named by a number.

use std::sync::Arc;

use slipring_model::{BucketId, BucketPolicy, ClusterId, NodeId, Quorum, StorageId, Versions};
use slipring_replica::{Bucket, NextPlace, Place, View};
use slipring_ring::{
    Addresses, Change, Changes, Command, Layout, MoveId, NodeChange, NodeEntry, NodeState, Role, Spread,
};
use slipring_storage::MemoryEngine;

/// The id of a node.
#[must_use]
pub fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// An active member.
#[must_use]
pub fn entry(number: u8) -> NodeEntry {
    NodeEntry {
        storage: StorageId([number; 16]),
        incarnation: 1,
        boot: 1,
        raft_id: u64::from(number),
        addresses: Addresses::default(),
        role: Role { zone: "z".to_owned(), weight: 100, state: NodeState::Active },
        versions: Versions { oldest: 3, newest: 4 },
        signature: None,
    }
}

/// A cluster of the nodes 1 to `count` with 16 partitions; nothing moves.
#[must_use]
pub fn layout(count: u8) -> Layout {
    settled_with(count, 4)
}

/// A cluster of the nodes 1 to `count` with two partitions; nothing moves.
#[must_use]
pub fn settled(count: u8) -> Layout {
    settled_with(count, 1)
}

fn settled_with(count: u8, bits: u8) -> Layout {
    let mut layout = Layout::found(ClusterId([1; 16]), bits, (node(1), entry(1)));
    for number in 2..=count {
        join(&mut layout, number);
        arrive(&mut layout);
    }
    layout
}

/// Another node joins, and its share begins to move to it.
pub fn join(layout: &mut Layout, number: u8) {
    let command = Command::AddNode { node: node(number), entry: entry(number) };
    layout.apply(u64::from(number) * 10, &command).expect("it joins");
}

/// Everything that moves arrives.
pub fn arrive(layout: &mut Layout) {
    let moves: Vec<MoveId> = layout.moves().map(|(id, _)| id).collect();
    layout.apply(1_000, &Command::Arrived { moves }).expect("they arrive");
}

/// Gives a member another state.
pub fn give_state(layout: &mut Layout, number: u8, state: NodeState) {
    let changes = vec![Change { node: node(number), change: NodeChange::State(state) }];
    layout.apply(500, &Command::Change { changes, expected_epoch: None }).expect("it can be so");
}

/// Splits every partition in two.
pub fn split(layout: &mut Layout) {
    let command = Command::Split { bits: layout.bits() + 1, expected_epoch: None };
    layout.apply(2_000, &command).expect("split");
}

/// Makes a durable bucket.
pub fn create_bucket(layout: &mut Layout, name: &str) {
    let name = name.parse().expect("a name");
    layout.apply(600, &Command::CreateBucket { name, policy: BucketPolicy::durable() }).expect("made");
}

/// Gives the first bucket another number of copies, at this index of the log.
pub fn respread(layout: &mut Layout, index: u64, replicas: u8) {
    let spreads = vec![Spread { bucket: BucketId(0), replicas }];
    let changes = Changes { nodes: Vec::new(), spreads };
    layout.apply(index, &changes.command(None)).expect("it can be so");
}

/// A layout as the node `me` works with it, with empty buckets in memory.
#[must_use]
pub fn view_of(layout: &Layout, me: u8) -> View {
    let engine = Arc::new(MemoryEngine::new());
    View::new(Arc::new(layout.clone()), node(me), |id| {
        let entry = layout.buckets().get(&id).expect("the id comes from this layout");
        let (name, policy) = (entry.name.clone(), entry.policy.clone());
        Arc::new(Bucket::open(id, name, policy.clone(), engine.clone(), layout.bits()).expect("it is empty"))
    })
}

/// A place of the nodes `replicas` on its way to the nodes `next`, from epoch 5 on.
#[must_use]
pub fn place(replicas: &[u8], next: Option<&[u8]>) -> Place {
    let nodes = |numbers: &[u8]| numbers.iter().map(|number| node(*number)).collect();
    let quorum = |numbers: &[u8]| Quorum { n: numbers.len() as u8, r: 1, w: numbers.len() as u8 };
    Place {
        replica_set: 0,
        replicas: nodes(replicas),
        mine: Some(9),
        quorum: quorum(replicas),
        next: next.map(|next| Box::new(NextPlace { replicas: nodes(next), quorum: quorum(next) })),
        since: 5,
        is_global: false,
        is_sloppy: false,
        held_since: 5,
        floors: Default::default(),
    }
}
