//! The copies of each bucket on hosts, read from their storage engines without the nodes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use slipring_model::bucket::EngineKind;
use slipring_model::{BucketId, PartitionId, Position};
use slipring_node::Node;
use slipring_replication::Sum;
use slipring_ring::Layout;
use slipring_service::{Cell, digest_of};
use slipring_storage::{Engine, RecordSpace, scan_unpacked};

use crate::check::convergence::Copy;
use crate::guest::BUCKET;
use crate::history::BucketKind;
use crate::host::Host;
use crate::violation::Violation;
use crate::world::World;

/// A bucket of the run.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    name: &'static str,
    id: BucketId,
    is_in_memory: bool,
    /// Whether each key has one copy, which nothing can repair.
    is_single: bool,
}

impl Bucket {
    /// The storage engine for this bucket on a host that is up.
    fn engine<'h>(&self, host: &'h Host) -> Option<&'h dyn Engine> {
        let process = host.process.as_ref()?;
        Some(if self.is_in_memory { process.memory.as_ref() } else { &host.disks.cells })
    }
}

/// The buckets that clients use.
fn buckets(world: &World) -> Vec<Bucket> {
    let built_in = |bucket: BucketKind| Bucket {
        name: bucket.name(),
        id: bucket.id(),
        is_in_memory: bucket == BucketKind::Cache,
        is_single: bucket == BucketKind::Single,
    };
    let Some(guest) = &world.guest else { return BucketKind::ALL.map(built_in).to_vec() };
    let policy = guest.policy();
    let is_in_memory = policy.engine == EngineKind::Memory;
    vec![Bucket { name: guest.bucket_name(), id: BUCKET, is_in_memory, is_single: policy.replicas == 1 }]
}

/// The first host with data of a partition that it does not hold, with the bucket and the partition.
pub(super) fn leftover(world: &World) -> Option<(usize, &'static str, PartitionId)> {
    let buckets = buckets(world);
    world.members().find_map(|index| {
        let host = world.hosts.get(index)?;
        let (bucket, partition) = leftover_on(host, &host.node()?, &buckets)?;
        Some((index, bucket, partition))
    })
}

fn leftover_on(host: &Host, node: &Node, buckets: &[Bucket]) -> Option<(&'static str, PartitionId)> {
    let layout = node.layout();
    let is_left = |bucket: &Bucket, partition: PartitionId| {
        let holders = layout.holders(bucket.id, partition);
        let range = range(&layout, partition);
        holders.is_some_and(|holders| holders.of(node.id()).is_none())
            && bucket.engine(host).is_some_and(|engine| {
                records(engine, bucket.id, range).is_ok_and(|records| !records.is_empty())
            })
    };
    let mut partitions = (0..layout.partition_count()).map(PartitionId);
    partitions.find_map(|partition| {
        let bucket = buckets.iter().find(|bucket| is_left(bucket, partition))?;
        Some((bucket.name, partition))
    })
}

/// Checks that each tree equals one that is built from the records of its copy.
pub(super) fn check_trees(world: &World, copies: &[Copy]) -> Result<(), Violation> {
    let buckets = buckets(world);
    let tree = |copy: &Copy| {
        let bucket = buckets.iter().find(|bucket| bucket.name == copy.bucket)?;
        slipring_node::Internals::of(&world.node(copy.host)?).tree_of(bucket.id, copy.partition)
    };
    // A tree learns of damage only with its repair.
    for copy in copies.iter().filter(|copy| !world.ledger.is_disk_damaged(copy.host)) {
        let of =
            |(name, record): (&Vec<u8>, &Vec<u8>)| Some(Sum::of(Position::of(name), digest_of(record).ok()?));
        let Sum { count, hash, .. } = copy.records.iter().filter_map(of).sum();
        if let Some(kept) = tree(copy).filter(|kept| *kept != (count, hash)) {
            let Copy { host, bucket, partition, .. } = copy;
            let story = format!(
                "host {host} has the tree {kept:?} for {partition:?} of {bucket}, and its records give {:?}",
                (count, hash)
            );
            return Err(Violation::new("tree", story));
        }
    }
    Ok(())
}

/// Checks that no copy has a trace, unless its bucket evicts them, and that no node counts any.
pub(super) fn check_no_traces(world: &World, copies: &[Copy]) -> Result<(), Violation> {
    for Copy { host, bucket, records, .. } in copies {
        let node = world.node(*host).ok_or_else(|| is_down(*host))?;
        if !node.layout().bucket_named(bucket).is_some_and(|(_, entry)| entry.policy.keeps_tombstones()) {
            continue;
        }
        for (name, record) in records {
            if let Some(cell) = Cell::decode(record).ok().filter(Cell::is_spent) {
                let name = String::from_utf8_lossy(name);
                return Err(Violation::new(
                    "purge",
                    format!("host {host} still has {bucket}/{name}: {cell:?}"),
                ));
            }
        }
    }
    let counts = |host: &usize| {
        world.node(*host).is_some_and(|node| !node.metrics().contains("tombstones_waiting 0\n"))
    };
    match world.members().find(counts) {
        Some(host) => {
            Err(Violation::new("purge", format!("host {host} counts tombstones that it does not have")))
        }
        None => Ok(()),
    }
}

/// Every copy of every partition. Fails if a member is down.
pub(super) fn read_copies(world: &World) -> Result<Vec<Copy>, Violation> {
    let first = world.members().next().unwrap_or_default();
    let layout = world.node(first).ok_or_else(|| is_down(first))?.layout();
    let mut copies = Vec::new();
    for host in world.members().filter_map(|host| world.hosts.get(host)) {
        let Some(node) = host.node() else { return Err(is_down(host.index)) };
        let is_damaged = world.ledger.is_disk_damaged(host.index);
        for bucket in buckets(world).iter().filter(|bucket| !bucket.is_single || !is_damaged) {
            let Some(engine) = bucket.engine(host) else { return Err(is_down(host.index)) };
            let is_held = |partition: &PartitionId| {
                let replicas = layout.replicas(bucket.id, *partition);
                replicas.iter().any(|replica| replica.node == node.id())
            };
            for partition in (0..layout.partition_count()).map(PartitionId).filter(is_held) {
                let records = records(engine, bucket.id, range(&layout, partition))?;
                copies.push(Copy { host: host.index, bucket: bucket.name, partition, records });
            }
        }
    }
    Ok(copies)
}

/// The violation that a member is down after all faults have ended.
pub(super) fn is_down(host: usize) -> Violation {
    Violation::new("serving", format!("host {host} is not up again"))
}

fn range(layout: &Layout, partition: PartitionId) -> RangeInclusive<Position> {
    partition.start(layout.bits())..=partition.end(layout.bits())
}

pub(crate) fn records(
    engine: &dyn Engine,
    bucket: BucketId,
    range: RangeInclusive<Position>,
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Violation> {
    let mut records = BTreeMap::new();
    for space in RecordSpace::ALL {
        scan_unpacked(engine, space.id_in(bucket), range.clone(), &mut |_, key, record| {
            records.insert(key.to_vec(), record.unwrap_or_default().to_vec());
            true
        })
        .map_err(|error| Violation::new("convergence", error.to_string()))?;
    }
    Ok(records)
}
