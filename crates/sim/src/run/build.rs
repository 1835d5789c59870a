//! The first phase: hosts form a cluster and create its buckets.

use slipring_ring::Command;

use super::TASK_MS;
use crate::guest::BUCKET;
use crate::history::BucketKind;
use crate::violation::Violation;
use crate::world::World;

/// How long each step may take, in simulated milliseconds.
const FORMING_MS: u64 = 20_000;

/// Founds a cluster on host 0, lets the other founders join in turn, and creates the buckets.
pub(crate) fn form_cluster(world: &mut World) -> Result<(), Violation> {
    for host in 0..world.founders {
        world.start(host);
        if !world.run_until(FORMING_MS, |world| world.node(host).is_some())? {
            return Err(failed(format!("host {host} did not start in time")));
        }
    }
    create_buckets(world)?;
    let are_formed = |world: &mut World| (0..world.founders).all(|host| is_formed(world, host));
    match world.run_until(FORMING_MS, are_formed)? {
        true => Ok(()),
        false => Err(failed("not every host reached every other one in time".to_owned())),
    }
}

fn create_buckets(world: &mut World) -> Result<(), Violation> {
    let buckets = match &world.guest {
        Some(guest) => vec![(guest.bucket_name(), guest.policy())],
        None => BucketKind::created().map(|(bucket, policy)| (bucket.name(), policy)).to_vec(),
    };
    for (name, policy) in buckets {
        let name = name.parse().expect("the name is valid");
        let node = world.node(0).ok_or_else(|| failed("host 0 is down".to_owned()))?;
        let command = Command::CreateBucket { name, policy };
        let created = world.run_task(0, TASK_MS, async move { node.propose(command).await })?;
        if !matches!(created, Some(Ok(_))) {
            return Err(failed(format!("a bucket could not be created: {created:?}")));
        }
    }
    Ok(())
}

/// Whether a host knows all members and buckets, reaches every founder, and no data moves.
fn is_formed(world: &World, host: usize) -> bool {
    let nodes: Vec<_> = (0..world.founders).filter_map(|host| world.node(host)).collect();
    world.node(host).is_some_and(|node| {
        let knows = |bucket: BucketKind| node.bucket_named(bucket.name()) == Some(bucket.id());
        let knows_all = match &world.guest {
            Some(_) => node.has_bucket(BUCKET),
            None => BucketKind::ALL.into_iter().all(knows),
        };
        nodes.len() == world.founders
            && node.layout().nodes().len() == world.founders
            && !node.layout().is_moving()
            && knows_all
            && nodes.iter().all(|peer| node.is_connected(peer.id()))
    })
}

fn failed(story: String) -> Violation {
    Violation::new("forming", story)
}
