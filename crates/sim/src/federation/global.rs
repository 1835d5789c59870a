//! Runs in which several clusters share a global bucket. After all faults, every copy must be the same, and have no trace.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use slipring_kv::{Expiry, Request};
use slipring_model::{BucketId, BucketPolicy, Bug, Error, Position};
use slipring_node::Node;
use slipring_ring::Command;
use slipring_service::Cell;

use super::clients::Clients;
use super::clusters::{Clusters, SETTLING_MS};
pub(crate) use super::regions::EXPIRING;
use super::regions::{BUCKET, Regions, call, set};
use super::storm;
use crate::guest::{Guest, GuestClient};
use crate::journal::EPOCH_MS;
use crate::report::Report;
use crate::run::{records, run_each};
use crate::violation::Violation;

type Values = BTreeMap<String, Bytes>;

/// Runs one seed. The same seed and mutant give the same report.
#[must_use]
pub fn run(seed: u64, mutant: Option<Bug>) -> Report {
    run_with(seed, mutant, |clusters, regions| {
        // Some buckets are created twice at the same time, and some clusters get more partitions.
        if seed % 3 == 1 {
            let node = node(clusters, clusters.host_of(2))?;
            clusters.world.spawn_on(clusters.host_of(2), async move { drop(node.propose(creation()).await) });
        }
        act(clusters, 1, |node| async move { node.propose(creation()).await })?;
        act(clusters, seed as usize % 4, |node| async move {
            node.split(2 * u32::from(node.layout().partition_count()), None).await
        })?;
        clusters.clients.open();
        storm::rage(clusters, false)?;
        clusters.clients.close();
        clusters.heal()?;
        clusters.world.journal.count("global keys deleted", regions.deleted());
        regions.check(&settle(clusters)?)
    })
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, mutant: Option<Bug>, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, mutant), each);
}

/// Runs the clients of a guest in three regions. Its last requests follow the purge.
pub(crate) fn run_guest(seed: u64, guest: &Arc<dyn Guest>, storm_ms: u64) -> Report {
    let sizes = if seed % 4 == 3 { [3, 1, 1] } else { [1, 1, 1] };
    Clusters::run_sized(seed, &sizes, Clients::of_guest(Arc::clone(guest)), |clusters| {
        act(clusters, 0, |node| async move { node.propose(creation()).await })?;
        settle(clusters)?;
        clusters.clients.open();
        storm::reorder(clusters, storm_ms)?;
        // In some runs, the first region stays away until it could have freed the keys that others renew meanwhile.
        let is_cut = seed.is_multiple_of(3);
        if is_cut {
            for (from, to) in clusters.ways(|from, to| (from == 0) != (to == 0)) {
                clusters.world.network.block(from, to);
            }
        }
        clusters.clients.close();
        guest.close();
        clusters.run_for(if is_cut { 8_000 } else { 1_000 })?;
        clusters.heal()?;
        settle(clusters)?;
        for cluster in 0..sizes.len() {
            let workload = Arc::clone(&clusters.world.workload);
            let guest = Arc::clone(guest);
            act(clusters, cluster, |node| async move {
                let client = GuestClient::new(node, format!("reader-{cluster}"), seed, workload);
                guest
                    .finish(client)
                    .await
                    .then_some(())
                    .ok_or_else(|| Error::unavailable("a last request failed"))
            })?;
        }
        guest.check()
    })
}

/// The number of the global bucket in the cluster of a node.
pub(crate) fn bucket_of(node: &Node) -> Option<BucketId> {
    node.bucket_named(BUCKET)
}

/// A cluster is cut off for many rounds, while both sides delete a key and lose their notes. The tombstones must wait for it.
#[must_use]
pub fn run_long_cut(seed: u64, mutant: Option<Bug>) -> Report {
    run_with(seed, mutant, |clusters, _| {
        begin_with_keys(clusters)?;
        let network = Arc::clone(&clusters.world.network);
        clusters
            .ways(|from, to| (from == 2) != (to == 2))
            .into_iter()
            .for_each(|(from, to)| network.block(from, to));
        for (cluster, key) in [(1, "gone"), (2, "stays")] {
            act(
                clusters,
                cluster,
                |node| async move { call(&node, key, Request::Delete { seen: None }).await },
            )?;
            clusters.hosts_of(cluster).for_each(|host| clusters.world.kill(host, false));
            clusters.hosts_of(cluster).for_each(|host| clusters.start(host));
        }
        clusters.run_for(30_000)?;
        let lags = clusters.status(0).map(|status| status.global_buckets).unwrap_or_default();
        if !lags.iter().any(|lag| lag.holds_up_purge) || !copy_of(clusters, 0)?.1.contains_key("gone") {
            return Err(Violation::new(
                "purge",
                format!("a tombstone does not wait for a cluster that is away: {lags:?}"),
            ));
        }
        clusters.heal()?;
        expect_keys(&settle(clusters)?, &[])
    })
}

/// A cluster is removed, and returns after the others have purged a deletion. Its copy must stay apart until it is deleted.
#[must_use]
pub fn run_return(seed: u64) -> Report {
    run_with(seed, None, |clusters, _| {
        begin_with_keys(clusters)?;
        let (federation, away) =
            (clusters.federation(0)?, node(clusters, clusters.host_of(2))?.cluster().to_string());
        act(clusters, 0, |_| async move { federation.remove(vec![away], false).await })?;
        clusters.heal()?;
        act(clusters, 1, |node| async move { call(&node, "gone", Request::Delete { seen: None }).await })?;
        let late =
            act(clusters, 2, |node| async move { call(&node, "late", set("v", Expiry::Default)).await });
        if late.is_ok() {
            return Err(Violation::new("removed", "a removed cluster has acknowledged a write".to_owned()));
        }
        expect_keys(&settle(clusters)?, &["stays"])?;
        clusters.admit(2)?;
        clusters.run_for(5_000)?;
        expect_keys(&copy_of(clusters, 0)?.0, &["stays"])?;
        expect_keys(&copy_of(clusters, 2)?.0, &["gone", "stays"])?;
        let lags =
            clusters.status(clusters.host_of(2)).map(|status| status.global_buckets).unwrap_or_default();
        if !lags
            .iter()
            .any(|lag| lag.problem.as_ref().is_some_and(|problem| problem.contains("another history")))
        {
            return Err(Violation::new("apart", format!("the status does not name the problem: {lags:?}")));
        }
        act(clusters, 2, |node| async move { node.propose(deletion()).await })?;
        expect_keys(&settle(clusters)?, &["stays"])?;
        act(clusters, 2, |node| async move { node.propose(deletion()).await })?;
        clusters.run_for(5_000)?;
        match (0..clusters.world.hosts.len())
            .find(|host| clusters.world.node(*host).is_some_and(|node| node.bucket_named(BUCKET).is_some()))
        {
            Some(host) => Err(Violation::new("deletion", format!("host {host} still has the bucket"))),
            None => Ok(()),
        }
    })
}

fn run_with(
    seed: u64,
    mutant: Option<Bug>,
    course: impl FnOnce(&mut Clusters<'_>, &Regions) -> Result<(), Violation>,
) -> Report {
    let _planted = mutant.map(Bug::plant);
    let regions = Arc::new(Regions::default());
    Clusters::run(seed, Clients::of_regions(Arc::clone(&regions)), |clusters| course(clusters, &regions))
}

fn begin_with_keys(clusters: &mut Clusters<'_>) -> Result<(), Violation> {
    act(clusters, 0, |node| async move { node.propose(creation()).await })?;
    clusters.run_for(200)?;
    for key in ["gone", "stays"] {
        act(clusters, 0, |node| async move { call(&node, key, set("v", Expiry::Default)).await })?;
    }
    act(clusters, 0, |node| async move {
        call(&node, "brief", set("v", Expiry::At(node.wall_ms() + 300))).await
    })?;
    clusters.run_for(400)?;
    expect_keys(&settle(clusters)?, &["gone", "stays"])
}

fn expect_keys(values: &Values, expected: &[&str]) -> Result<(), Violation> {
    match values.keys().eq(expected) {
        true => Ok(()),
        false => Err(Violation::new(
            "no_return",
            format!("the keys are {:?}, and not {expected:?}", values.keys()),
        )),
    }
}

/// Waits until all members have the same records, no trace and no lag. Returns the values.
fn settle(clusters: &mut Clusters<'_>) -> Result<Values, Violation> {
    let end_ms = clusters.world.journal.now_ms() + SETTLING_MS;
    loop {
        clusters.run_for(500)?;
        match settled(clusters) {
            Err(_) if clusters.world.journal.now_ms() < end_ms => {}
            verdict => return verdict,
        }
    }
}

fn settled(clusters: &mut Clusters<'_>) -> Result<Values, Violation> {
    let first = copy_of(clusters, 0)?;
    for cluster in clusters.members() {
        let (values, digests) = copy_of(clusters, cluster)?;
        // A single node that has just started keeps an expired value, although the others have purged it.
        let is_leftover = |key: &String| {
            let has_value = values.contains_key(key) || first.0.contains_key(key);
            key.contains(EXPIRING) && !has_value && digests.contains_key(key) != first.1.contains_key(key)
        };
        if let Some(key) = digests
            .keys()
            .chain(first.1.keys())
            .find(|key| digests.get(*key) != first.1.get(*key) && !is_leftover(key))
        {
            return Err(Violation::new(
                "convergence",
                format!("the clusters 0 and {cluster} differ in {key}"),
            ));
        }
        let lags = clusters
            .status(clusters.host_of(cluster))
            .map(|status| status.global_buckets)
            .unwrap_or_default();
        if lags.iter().any(|lag| lag.lag_seconds > 0.0 || lag.problem.is_some()) {
            return Err(Violation::new("lag", format!("cluster {cluster}: {lags:?}")));
        }
    }
    // After a start, a single node drops no expired value for ten minutes.
    match first.1.keys().find(|key| !first.0.contains_key(*key) && !key.contains(EXPIRING)) {
        Some(key) => Err(Violation::new("purge", format!("{key} has no value, and is still stored"))),
        None => Ok(first.0),
    }
}

/// The values and the digests of a cluster. Fails if its hosts differ, as each has all partitions.
fn copy_of(clusters: &Clusters<'_>, cluster: usize) -> Result<(Values, BTreeMap<String, u64>), Violation> {
    let mut copies = Vec::new();
    for host in clusters.hosts_of(cluster) {
        let (node, absent) =
            (node(clusters, host)?, || Violation::new("convergence", format!("host {host} has no bucket")));
        let disk = clusters.world.hosts.get(host).map(|host| &host.disks.cells).ok_or_else(absent)?;
        let (mut values, mut digests) = (Values::new(), BTreeMap::new());
        for (name, record) in
            records(disk, node.bucket_named(BUCKET).ok_or_else(absent)?, Position(0)..=Position(u64::MAX))?
        {
            let (key, cell) =
                (String::from_utf8_lossy(&name).into_owned(), Cell::decode(&record).unwrap_or_default());
            values.extend(
                cell.value(EPOCH_MS + clusters.world.journal.now_ms())
                    .map(|value| (key.clone(), value.bytes.into_owned().into())),
            );
            digests.insert(key, cell.digest());
        }
        copies.push((values, digests));
    }
    copies.dedup();
    copies
        .pop()
        .filter(|_| copies.is_empty())
        .ok_or_else(|| Violation::new("convergence", format!("the hosts of cluster {cluster} differ")))
}

/// Runs a request on the first host of a cluster, where it must succeed.
pub(super) fn act<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
    clusters: &mut Clusters<'_>,
    cluster: usize,
    request: impl FnOnce(Node) -> F,
) -> Result<T, Violation> {
    let host = clusters.host_of(cluster);
    let request = request(node(clusters, host)?);
    clusters
        .run_task(host, request)?
        .map_err(|error| Violation::new("serving", format!("host {host}: {error}")))
}

fn node(clusters: &Clusters<'_>, host: usize) -> Result<Node, Violation> {
    clusters.world.node(host).ok_or_else(|| Violation::new("no_stop", format!("host {host} is not up")))
}

/// Hosts lose power, so each write is synced.
pub(super) fn creation() -> Command {
    let policy = BucketPolicy::durable().global();
    Command::CreateBucket { name: BUCKET.parse().expect("a name"), policy }
}

fn deletion() -> Command {
    Command::DeleteBucket { name: BUCKET.parse().expect("a name") }
}
