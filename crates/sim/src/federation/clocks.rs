//! Runs in which time is the fault: the clock of one region is a day off, or a region is away for a month.

use slipring_kv::{Expiry, Request, Response};
use slipring_model::{Bug, Error};

use super::clients::Clients;
use super::clusters::{Clusters, SETTLING_MS};
use super::global::{act, creation};
use super::regions::{BUCKET, call, set};
use crate::journal::EPOCH_MS;
use crate::report::Report;
use crate::violation::Violation;

const DAY_MS: i64 = 24 * 60 * 60 * 1_000;
/// The members of the federation. The first one leads the purge.
const REGIONS: usize = 3;
/// Keys with one hash tag, so they share a partition.
const SHARED: &str = "{a}shared";
const DELETED: &str = "{a}deleted";
const UNTOUCHED: &str = "{a}untouched";

/// The clock of one region is a day ahead. The seed selects the region.
#[must_use]
pub fn run_fast_clock(seed: u64, bug: Option<Bug>) -> Report {
    let _planted = bug.map(Bug::plant);
    run_wrong_clock(seed, DAY_MS)
}

/// The clock of one region is a day behind. The seed selects the region.
#[must_use]
pub fn run_slow_clock(seed: u64) -> Report {
    run_wrong_clock(seed, -DAY_MS)
}

/// A region is away for a month. Its unsent writes must arrive, and a key that the others have deleted must not return.
#[must_use]
pub fn run_month_away(seed: u64) -> Report {
    Clusters::run(seed, Clients::default(), |clusters| {
        create_bucket(clusters)?;
        write(clusters, 2, DELETED, set("old", Expiry::Default))?;
        wait_for_value(clusters, DELETED, "old")?;
        for (from, to) in clusters.ways(|from, to| (from == 2) != (to == 2)) {
            clusters.world.network.block(from, to);
        }
        write(clusters, 2, SHARED, Request::Add { delta: 1 })?;
        write(clusters, 0, SHARED, Request::Add { delta: 10 })?;
        write(clusters, 0, DELETED, Request::Delete { seen: None })?;
        for region in 0..REGIONS {
            restart_with_skew(clusters, region, 30 * DAY_MS);
        }
        clusters.run_for(15_000)?;
        clusters.heal()?;
        wait_for_value(clusters, SHARED, "11")?;
        wait_until_purged(clusters, DELETED)
    })
}

/// The purge must go on, and a key that the wrong region has not written must get true timestamps.
fn run_wrong_clock(seed: u64, skew_ms: i64) -> Report {
    Clusters::run(seed, Clients::default(), |clusters| {
        let wrong = seed as usize % REGIONS;
        let right = (wrong + 1) % REGIONS;
        restart_with_skew(clusters, wrong, skew_ms);
        clusters.heal()?;
        create_bucket(clusters)?;
        // A write replaces the value that it has seen, whatever the clocks say.
        for (region, value) in [(wrong, "first"), (right, "second"), (wrong, "third")] {
            write(clusters, region, SHARED, set(value, Expiry::Default))?;
            wait_for_value(clusters, SHARED, value)?;
        }
        write(clusters, right, DELETED, set("v", Expiry::Default))?;
        write(clusters, right, DELETED, Request::Delete { seen: None })?;
        wait_until_purged(clusters, DELETED)?;

        let began_ms = EPOCH_MS + clusters.world.journal.now_ms();
        write(clusters, right, UNTOUCHED, set("v", Expiry::Default))?;
        let ended_ms = EPOCH_MS + clusters.world.journal.now_ms();
        match timestamps_ms(clusters, right, UNTOUCHED)?.first() {
            Some(written_ms) if (began_ms..=ended_ms).contains(written_ms) => Ok(()),
            found => {
                Err(Violation::new("own_clock", format!("a write at {began_ms} has the timestamp {found:?}")))
            }
        }
    })
}

fn create_bucket(clusters: &mut Clusters<'_>) -> Result<(), Violation> {
    act(clusters, 0, |node| async move { node.propose(creation()).await })?;
    clusters.run_for(2_000)
}

fn restart_with_skew(clusters: &mut Clusters<'_>, region: usize, skew_ms: i64) {
    for host in clusters.hosts_of(region) {
        clusters.world.kill(host, false);
        clusters.world.host(host).clock.set_skew(skew_ms);
        clusters.start(host);
    }
}

fn write(
    clusters: &mut Clusters<'_>,
    region: usize,
    key: &'static str,
    request: Request,
) -> Result<(), Violation> {
    act(clusters, region, |node| async move { call(&node, key, request).await }).map(drop)
}

/// The timestamps of all writes that the replicas of a region keep of a key.
fn timestamps_ms(
    clusters: &mut Clusters<'_>,
    region: usize,
    key: &'static str,
) -> Result<Vec<u64>, Violation> {
    act(clusters, region, |node| async move {
        let bucket =
            node.bucket_named(BUCKET).ok_or_else(|| Error::unavailable("there is no such bucket"))?;
        let copies = node.explain(bucket, key.as_bytes()).await?.replicas;
        Ok(copies.iter().flat_map(|copy| &copy.versions).map(|write| write.written_ms).collect())
    })
}

fn wait_for_value(clusters: &mut Clusters<'_>, key: &'static str, expected: &str) -> Result<(), Violation> {
    wait_in_all_regions(clusters, &format!("{key} is {expected}"), |clusters, region| {
        let read = act(clusters, region, |node| async move { call(&node, key, Request::Get).await })?;
        Ok(matches!(read, Response::Value(Some(found)) if found.value == expected))
    })
}

fn wait_until_purged(clusters: &mut Clusters<'_>, key: &'static str) -> Result<(), Violation> {
    wait_in_all_regions(clusters, &format!("{key} is purged"), |clusters, region| {
        Ok(timestamps_ms(clusters, region, key)?.is_empty())
    })
}

fn wait_in_all_regions(
    clusters: &mut Clusters<'_>,
    condition: &str,
    holds: impl Fn(&mut Clusters<'_>, usize) -> Result<bool, Violation>,
) -> Result<(), Violation> {
    let end_ms = clusters.world.journal.now_ms() + SETTLING_MS;
    for region in 0..REGIONS {
        while !holds(clusters, region)? {
            if clusters.world.journal.now_ms() > end_ms {
                return Err(Violation::new(
                    "convergence",
                    format!("region {region} waits in vain until {condition}"),
                ));
            }
            clusters.run_for(200)?;
        }
    }
    Ok(())
}
