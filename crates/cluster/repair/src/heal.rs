//! Healing: a damaged record is replaced with the data of the other replicas.
//!
//! Code that reads a damaged record notes its key in the bucket. Until the key is healed, this replica neither
//! acknowledges writes to the key nor answers reads of it. So it counts as a failed replica for this key.
//!
//! Invariant: a healed copy includes every acknowledged write. It merges the cells of so many other replicas that at
//! least one of them took part in each write.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use slipring_model::{BucketId, Error, NodeId, Position, record_name};
use slipring_replica::{BucketView, Class, Place, View};
use slipring_requests::LocalNode;
use slipring_tasks::{coarse_sleep, join_all, warn_limited};
use slipring_wire::{Fetch, Page, Pull};

/// The interval between two searches for damage.
const INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of keys of a bucket that are healed in one round.
const KEYS_PER_TURN: usize = 64;

/// Heals damaged records until the node stops.
pub(crate) async fn run(local: LocalNode, healed: Counter) {
    // The last key that was tried in each bucket. A key that cannot be healed must not delay the others.
    let mut tried: BTreeMap<BucketId, (Position, Bytes)> = BTreeMap::new();
    loop {
        coarse_sleep(INTERVAL).await;
        if !local.peering.may_serve() {
            continue;
        }
        let view = local.view();
        for bucket in view.quorum_buckets() {
            let last = tried.entry(bucket.bucket.id).or_default();
            let mut keys = bucket.bucket.damaged(last, KEYS_PER_TURN);
            *last = keys.last().cloned().unwrap_or_default();
            // One repair heals all records of a pack.
            let mut headers = BTreeSet::new();
            keys.retain(|(_, name)| {
                let (header, _) = record_name::split(name);
                headers.insert(header.to_vec()) || !bucket.bucket.quorum().has_damaged_pack(header)
            });
            let healing = keys.iter().map(|(position, key)| heal(&local, &view, bucket, (*position, key)));
            for outcome in join_all(healing).await {
                match outcome {
                    Ok(()) => {
                        healed.inc();
                        tracing::info!(bucket = %bucket.bucket.name, "a damaged record was healed from other replicas");
                    }
                    Err(error) => {
                        warn_limited!(bucket = %bucket.bucket.name, %error, "a damaged record could not be healed yet");
                    }
                }
            }
        }
    }
}

async fn heal(
    local: &LocalNode,
    view: &View,
    bucket: &BucketView,
    (position, key): (Position, &Bytes),
) -> Result<(), Error> {
    let (_, place) = view
        .place(bucket.bucket.id, position)
        .filter(|(_, place)| place.mine.is_some())
        .ok_or_else(|| Error::unavailable("this node no longer holds a copy of the key"))?;
    let (header, _) = record_name::split(key);
    if bucket.bucket.quorum().has_damaged_pack(header) {
        // The pack goes last, so a crash leaves the key damaged, and never with only some of its members.
        fetch_range(local, (bucket, place), view.epoch(), position.of_cells()).await?;
        bucket.bucket.quorum().remove_damaged_pack(header, view.epoch())?;
        local.stores.syncer.mark_dirty();
        return Ok(());
    }
    let asked = join_all(place.others(local.me).map(async |node| {
        let fetch = Fetch {
            bucket: bucket.bucket.id,
            epoch: view.epoch(),
            key: key.clone(),
            more: Default::default(),
        };
        let cell = local.peering.ask(node, fetch, local.timeouts.request).await.ok()?;
        Some((node, cell))
    }));
    let cells: Vec<(NodeId, Option<Bytes>)> = asked.await.into_iter().flatten().collect();
    let told = cells.iter().filter(|(node, _)| place.is_held_by(*node)).count();
    if told < others_needed(place) {
        return Err(Error::unavailable(format!("only {told} other replicas sent their cell")));
    }
    let cells = cells.iter().filter_map(|(_, cell)| cell.as_deref());
    bucket.bucket.quorum().restore(position, key, cells, view.epoch())?;
    local.stores.syncer.mark_dirty();
    Ok(())
}

/// Stores the cells that other replicas have in a range of one partition.
pub(crate) async fn fetch_range(
    local: &LocalNode,
    (bucket, place): (&BucketView, &Place),
    epoch: u64,
    range: RangeInclusive<Position>,
) -> Result<(), Error> {
    let (mut next, to) = (Some(*range.start()), *range.end());
    while let Some(from) = next {
        let pull = Pull { bucket: bucket.bucket.id, epoch, from, to, entries: Vec::new() };
        let sources = place.others(local.me).filter(|node| place.is_held_by(*node));
        let asked = sources.map(|node| local.peering.ask(node, pull.clone(), local.timeouts.request * 4));
        let is_useful = |page: &Page| page.next.is_none_or(|next| next > from);
        let pages: Vec<Page> = join_all(asked).await.into_iter().flatten().filter(is_useful).collect();
        if pages.len() < others_needed(place) {
            let (name, count) = (&bucket.bucket.name, pages.len());
            return Err(Error::unavailable(format!(
                "only {count} other replicas of the bucket {name} sent their cells"
            )));
        }
        // A key becomes readable when it is stored, so it needs the cells of all sources at once.
        next = pages.iter().filter_map(|page| page.next).min().filter(|next| *next <= to);
        let mut cells: BTreeMap<Bytes, Vec<Bytes>> = BTreeMap::new();
        for (key, cell) in pages.into_iter().flat_map(|page| page.cells) {
            if next.is_none_or(|next| Position::of(&key) < next) {
                cells.entry(key).or_default().push(cell);
            }
        }
        let store = |(key, cells): (&Bytes, &Vec<Bytes>)| {
            bucket.bucket.quorum().rewrite(Position::of(key), key, cells, epoch)
        };
        local.stores.budget.run(Class::Recovery, || cells.iter().try_for_each(store)).await?;
        local.stores.syncer.mark_dirty();
    }
    Ok(())
}

/// The number of other replicas that must answer, so that at least one of them knows each acknowledged write.
fn others_needed(place: &Place) -> usize {
    let (n, w) = (usize::from(place.quorum.n), usize::from(place.quorum.w));
    (n - w.min(n) + 1).min(n - 1).max(1)
}
