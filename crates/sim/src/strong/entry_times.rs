//! The times of entries follow cause and effect, although the clocks of their shards differ. A backup relies on that when it cuts all
//! logs at one time.

use std::collections::BTreeSet;
use std::sync::Arc;

use slipring_model::{BucketId, BucketPolicy, Bug};
use slipring_node::{Internals, Node};
use slipring_ring::Command;
use slipring_snapshot::{ShardedBucket, SnapshotStep};
use slipring_wire::LogMark;

use super::clients::Clients;
use super::latency::{HOSTS, TIMEOUT_MS, connect};
use crate::guest::BUCKET;
use crate::plan::Plan;
use crate::run::{form_cluster, run_world};
use crate::violation::Violation;
use crate::world::{Size, World};

/// A running shard follows such a step only slowly, whereas a new one begins at the new time.
const STEP_BACK_MS: i64 = -800;
const SETTLING_MS: u64 = 5_000;
const NEW_BUCKETS: usize = 4;

fn create_buckets(world: &mut World) -> Result<Vec<BucketId>, Violation> {
    let node = world.node(0).expect("the host is up");
    let creating = async move {
        for number in 0..NEW_BUCKETS {
            let name = format!("later-{number}").parse().expect("a valid name");
            let command = Command::CreateBucket { name, policy: BucketPolicy::strong() };
            node.propose(command).await.expect("the cluster is healthy");
        }
    };
    world.run_task(0, TIMEOUT_MS, creating)?.expect("the buckets are created in time");
    world.run_for(SETTLING_MS)?;
    let node = world.node(0).expect("the host is up");
    Ok(node.layout().buckets().keys().rev().take(NEW_BUCKETS).copied().collect())
}

async fn last_entry_ms(node: &Node, id: BucketId) -> u64 {
    let marks = Internals::of(node).snapshot_step(ShardedBucket { id, shards: 1 }, SnapshotStep::Marks).await;
    let marks: Vec<LogMark> = postcard::from_bytes(&marks.expect("a leader answers")).expect("marks");
    marks[0].time_ms
}

/// A client of `host` writes to the old bucket, and then to a new one.
fn check_order(world: &mut World, host: usize, new: BucketId) -> Result<(), Violation> {
    let node = world.node(host).expect("the host is up");
    let mut client = connect(world, host);
    let writing = async move {
        for bucket in [BUCKET, new] {
            client.ask_any(bucket, &["INCR", "count"]).await.expect("a reply").expect("a leader");
        }
        (last_entry_ms(&node, BUCKET).await, last_entry_ms(&node, new).await)
    };
    let (cause_ms, effect_ms) = world.run_task(host, TIMEOUT_MS, writing)?.expect("both are answered");
    if cause_ms <= effect_ms {
        return Ok(());
    }
    Err(Violation::new("entry times", format!("a write at {effect_ms} has followed one at {cause_ms}")))
}

fn run() -> Result<(), Violation> {
    let world =
        World::new(1, Size { founders: HOSTS, hosts: HOSTS }, Some(Arc::new(Clients::with_shards(0, 1))));
    let report = run_world(world, Plan::default(), |world, _| {
        form_cluster(world)?;
        world.run_for(SETTLING_MS)?;
        for host in 0..HOSTS {
            world.host(host).clock.set_jump(STEP_BACK_MS);
        }
        world.run_for(SETTLING_MS)?;
        let buckets = create_buckets(world)?;
        let shards = world.node(0).expect("the host is up").shards();
        let leaders: BTreeSet<_> = shards.iter().filter_map(|shard| shard.leader).collect();
        assert!(leaders.len() > 1, "the time must travel between leaders");
        for host in 0..HOSTS {
            for new in &buckets {
                check_order(world, host, *new)?;
                // The new shards pass the time that they have seen, and are behind again.
                world.run_for(2 * STEP_BACK_MS.unsigned_abs())?;
            }
        }
        Ok(())
    });
    report.verdict
}

#[test]
fn write_has_no_earlier_time_than_one_that_its_node_has_seen() {
    assert_eq!(run(), Ok(()));
    let _planted = Bug("ForgetSeenTime").plant();
    assert_eq!(run().map_err(|violation| violation.checker), Err("entry times"));
}
