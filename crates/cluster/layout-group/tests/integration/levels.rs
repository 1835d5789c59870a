//! Layout commands that members of earlier releases cannot read, on a leader without other members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use redb::Database;
use redb::backends::InMemoryBackend;
use slipring_layout_group::{Courier, CourierError, LayoutGroup, ProposeError, Settings};
use slipring_model::{BucketId, ClusterId, NodeId, StorageId};
use slipring_ring::{
    Addresses, Applied, Changes, Command, Layout, NodeEntry, NodeState, Refused, Role, Spread,
};

const PATIENCE: Duration = Duration::from_secs(10);
const OLDER: u8 = 3;
const NEWER: u8 = 4;

/// Reaches no node.
struct NoNetwork;

impl Courier for NoNetwork {
    fn call(&self, _: NodeId, _: Bytes, _: Duration) -> BoxFuture<'static, Result<Bytes, CourierError>> {
        Box::pin(async { Err(CourierError::NotSent) })
    }
}

fn node(byte: u8) -> NodeId {
    NodeId([byte; 32])
}

fn entry(byte: u8, newest: u8) -> NodeEntry {
    NodeEntry {
        storage: StorageId([byte; 16]),
        incarnation: 1,
        boot: 1,
        raft_id: u64::from(byte),
        addresses: Addresses::default(),
        role: Role { zone: String::new(), weight: 100, state: NodeState::Active },
        versions: slipring_model::Versions { oldest: 2, newest },
        signature: None,
    }
}

/// A group of one, which leads.
pub(crate) async fn founded(newest: u8) -> LayoutGroup {
    let database = Database::builder().create_with_backend(InMemoryBackend::new()).expect("a database");
    let layout = Layout::found(ClusterId::default(), 3, (node(1), entry(1, newest)));
    let (settings, me) = (Settings::default(), (node(1), 1));
    let group = LayoutGroup::found(Arc::new(database), settings, me, layout, Arc::new(NoNetwork)).await;
    group.expect("it founds")
}

/// A command that an earlier release cannot read raises the epoch by getting into the log, also if it is refused.
fn epoch(group: &LayoutGroup) -> u64 {
    group.layout().borrow().as_ref().map_or(0, |layout| layout.epoch())
}

pub(crate) fn join(newest: u8) -> Command {
    Command::AddNode { node: node(2), entry: entry(2, newest) }
}

fn split(bits: u8) -> Command {
    Command::Split { bits, expected_epoch: None }
}

fn reshape(replicas: u8) -> Command {
    let spreads = vec![Spread { bucket: BucketId(0), replicas }];
    Command::Reshape { changes: Changes { nodes: Vec::new(), spreads }, expected_epoch: None }
}

#[tokio::test]
async fn unreadable_commands_are_refused() {
    let group = founded(OLDER).await;
    for command in [split(4), reshape(2)] {
        let refused = Err(ProposeError::Refused(Refused::Level { needed: NEWER, level: OLDER }));
        assert_eq!(group.propose(command.clone(), PATIENCE).await, refused);
        assert_eq!(group.propose_leading(slipring_ring::Proposal::Command(command), PATIENCE).await, refused);
    }
    assert_eq!(epoch(&group), 1);
}

#[tokio::test]
async fn refused_commands_leave_the_log_readable() {
    let group = founded(NEWER).await;
    for command in [split(9), reshape(0)] {
        let failed = group.propose(command, PATIENCE).await;
        assert!(matches!(failed, Err(ProposeError::Refused(Refused::Impossible(_)))), "{failed:?}");
    }
    assert_eq!(epoch(&group), 1);
    group.propose(join(OLDER), PATIENCE).await.expect("it can read the whole log");
    let group = founded(NEWER).await;
    assert_eq!(group.propose(split(4), PATIENCE).await, Ok(Applied::Changed { epoch: 2 }));
    let late = group.propose(join(OLDER), PATIENCE).await;
    let too_old = Refused::TooOld { floor: NEWER, newest: OLDER };
    assert_eq!(late, Err(ProposeError::Refused(too_old)));
}

#[tokio::test]
async fn guarded_commands_wait_for_a_join_under_way() {
    for is_given_up in [false, true] {
        let group = founded(NEWER).await;
        let mut joining =
            Box::pin(group.propose_leading(slipring_ring::Proposal::Command(join(OLDER)), PATIENCE));
        assert!(futures::poll!(joining.as_mut()).is_pending(), "it is on its way");
        let refused = if is_given_up {
            drop(joining);
            group.propose(split(4), PATIENCE).await
        } else {
            let (joined, refused) = tokio::join!(joining, group.propose(split(4), PATIENCE));
            joined.expect("it joins");
            refused
        };
        let level = Refused::Level { needed: NEWER, level: OLDER };
        assert_eq!(refused, Err(ProposeError::Refused(level)), "given up: {is_given_up}");
    }
}
