//! Upkeep of this node's own copies: it scrubs records, counts keys and drops expired values.
//!
//! All of this runs in small pieces, in queues of the background budget.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use slipring_model::{BucketId, Error, EventClass, PartitionId, Position, record_name};
use slipring_replica::{BucketView, Class, DropTimes, View};
use slipring_requests::LocalNode;
use slipring_service::KeyEvent;
use slipring_tasks::{coarse_sleep, warn_limited};

use crate::in_sync::SyncTracker;

/// The interval between two searches for new buckets with keys to count.
const COUNT_INTERVAL: Duration = Duration::from_millis(200);
/// After this many events the node pauses, because it disconnects subscribers with too many waiting messages.
const EVENTS_AT_ONCE: usize = 100;
const EVENTS_PAUSE: Duration = Duration::from_millis(3);
/// The age of an expiry before its event, in milliseconds. A write that set it may still be under way until then.
const EVENT_DELAY_MS: u64 = 2_000;

/// Scrubs all records on disk, one partition after the other, so that damage is found while there are other copies.
pub(crate) async fn scrub(local: LocalNode, interval: Duration) {
    let mut next: u16 = 0;
    loop {
        coarse_sleep(interval).await;
        let view = local.view();
        let partition = PartitionId(next % view.layout.partition_count());
        next = next.wrapping_add(1);
        for bucket in view.buckets() {
            if let Err(error) = bucket.bucket.quorum().scrub(partition, &local.stores.budget).await {
                warn_limited!(bucket = %bucket.bucket.name, %error, "a partition could not be scrubbed");
            }
        }
    }
}

/// Counts the keys that existed when their buckets were opened.
pub(crate) async fn count_keys(local: LocalNode) {
    loop {
        for bucket in local.view().buckets().filter(|bucket| !bucket.bucket.is_counted()) {
            if let Err(error) = count_bucket(&local, bucket).await {
                warn_limited!(bucket = %bucket.bucket.name, %error, "keys could not be counted yet");
            }
        }
        coarse_sleep(COUNT_INTERVAL).await;
    }
}

async fn count_bucket(local: &LocalNode, bucket: &BucketView) -> Result<(), Error> {
    for partition in (0..1_u16 << bucket.bucket.bits()).map(PartitionId) {
        while local.stores.budget.run(Class::Upkeep, || bucket.bucket.count_some(partition)).await? {}
    }
    if bucket.bucket.finish_counting() {
        tracing::debug!(bucket = %bucket.bucket.name, "all keys are counted");
    }
    Ok(())
}

/// Drops expired values, by a time that a majority of the members' clocks have passed.
///
/// Each bucket knows which of its values expire next, so a round reads only those.
/// `clock_lead_ms` is the time by which another cluster is behind.
pub(crate) async fn drop_expired(
    in_sync: Arc<SyncTracker>,
    interval: Duration,
    dropped: Counter,
    clock_lead_ms: impl Fn() -> u64,
) {
    let local = &in_sync.local;
    loop {
        coarse_sleep(interval).await;
        let view = local.view();
        for bucket in view.quorum_buckets() {
            let evicted =
                bucket.bucket.quorum().take_evicted_names(view.layout.key_events().has(EventClass::Evicted));
            publish(local, &view, bucket, evicted, (EventClass::Evicted, "evicted")).await;
            // A value is alive in another cluster until its clocks have passed the deadline too.
            let delay_ms = if bucket.bucket.policy.is_global() { clock_lead_ms() } else { 0 };
            if let Err(error) = drop_expired_of(&in_sync, &view, (bucket, delay_ms), &dropped).await {
                warn_limited!(bucket = %bucket.bucket.name, %error, "expired values could not be dropped");
            }
            if let Err(error) = announce_expired(&in_sync, &view, bucket, delay_ms).await {
                tracing::warn!(bucket = %bucket.bucket.name, %error, "expired values could not be reported");
            }
        }
    }
}

async fn drop_expired_of(
    in_sync: &SyncTracker,
    view: &View,
    (bucket, delay_ms): (&BucketView, u64),
    dropped: &Counter,
) -> Result<(), Error> {
    let local = &in_sync.local;
    // In a global bucket, each round also notes whether values wait for a purge.
    let all = Position(0)..=Position(u64::MAX);
    if !bucket.bucket.policy.is_global()
        && bucket.bucket.next_expiry_ms(&all) > drop_times(local, delay_ms).now_ms
    {
        return Ok(());
    }
    let is_mine = |partition: PartitionId| {
        bucket.places.get(partition.index()).is_some_and(|place| place.mine.is_some())
    };
    let backlog = bucket.bucket.quorum().backlog(drop_times(local, delay_ms).drop_ms, is_mine);
    let is_alone =
        |partition| is_mine(partition).then(|| has_only_copy(local, view, bucket.bucket.id, partition));
    let wants_events = view.layout.key_events().has(EventClass::Expired);
    let mut next = Some(PartitionId(0));
    while let Some(from) = next {
        let mut expired = Vec::new();
        let note = &mut |name: &[u8], end_ms: u64| {
            expired.extend(wants_events.then(|| (Bytes::copy_from_slice(name), end_ms)));
        };
        // Each piece uses the time of its turn, because a clock may have stepped.
        let piece = || bucket.bucket.quorum().drop_some(from, drop_times(local, delay_ms), is_alone, note);
        let piece = local.stores.budget.run(Class::Expiry(backlog), piece).await?;
        dropped.inc_by(piece.count as u64);
        next = piece.next;
        let expired = witnessed(in_sync, view, bucket, expired);
        publish(local, view, bucket, expired, (EventClass::Expired, "expired")).await;
    }
    Ok(())
}

/// The keys whose expiry this node has seen while it was in sync. An older copy may have expired although the key was written again,
/// or its event was published without this node.
fn witnessed(
    in_sync: &SyncTracker,
    view: &View,
    bucket: &BucketView,
    expired: Vec<(Bytes, u64)>,
) -> Vec<Bytes> {
    let saw_end = |(name, end_ms): &(Bytes, u64)| {
        let place = view.place(bucket.bucket.id, Position::of(name));
        place.is_some_and(|(_, place)| in_sync.saw_end(place, *end_ms))
    };
    expired.into_iter().filter(saw_end).map(|(name, _)| name).collect()
}

/// Reports values that have expired for reads, but must stay for now: a global bucket waits for the renewals of other clusters, and a
/// single node doubts its clock after a restart.
async fn announce_expired(
    in_sync: &SyncTracker,
    view: &View,
    bucket: &BucketView,
    delay_ms: u64,
) -> Result<(), Error> {
    let local = &in_sync.local;
    let time = &local.peering.time;
    let wants_events = view.layout.key_events().has(EventClass::Expired);
    let doubts_clock = view.layout.nodes().len() == 1 && time.drop_ms().is_none();
    let until_ms = match bucket.bucket.policy.is_global() {
        _ if !bucket.bucket.is_counted() => return Ok(()),
        _ if doubts_clock && wants_events => time.agreed_ms().saturating_sub(EVENT_DELAY_MS),
        true => drop_times(local, delay_ms).drop_ms,
        false => return Ok(()),
    };
    let mut next = Some(PartitionId(0));
    while let Some(from) = next {
        let mut expired = Vec::new();
        let note = &mut |name: &[u8], end_ms: u64| {
            expired.extend(wants_events.then(|| (Bytes::copy_from_slice(name), end_ms)));
        };
        next = local
            .stores
            .budget
            .run(Class::Asked, || bucket.bucket.quorum().announce_some(from, until_ms, note))
            .await?;
        let names = match doubts_clock {
            true => expired.into_iter().map(|(name, _)| name).collect(),
            false => witnessed(in_sync, view, bucket, expired),
        };
        publish(local, view, bucket, names, (EventClass::Expired, "expired")).await;
    }
    Ok(())
}

/// Publishes an event of each key for which this node is the first replica that is up. `names` are those of their headers.
async fn publish(
    local: &LocalNode,
    view: &View,
    bucket: &BucketView,
    names: Vec<Bytes>,
    (class, name): (EventClass, &'static str),
) {
    let selected = view.layout.key_events();
    let database = view.layout.databases().number_of(bucket.bucket.id);
    for piece in names.chunks(EVENTS_AT_ONCE) {
        for header in piece.iter().filter(|header| is_first_up(local, view, bucket.bucket.id, header)) {
            let key = Bytes::copy_from_slice(&record_name::key_of(header));
            local.events.happened(selected, database, &KeyEvent { key, class, name });
        }
        if piece.len() == EVENTS_AT_ONCE {
            tokio::time::sleep(EVENTS_PAUSE).await;
        }
    }
}

/// Whether this node is the first replica of a record that is up.
pub(crate) fn is_first_up(local: &LocalNode, view: &View, bucket: BucketId, name: &[u8]) -> bool {
    let place = view.place(bucket, Position::of(name)).map(|(_, place)| place);
    let is_up = |node: &_| *node == local.me || local.peering.is_reachable(*node);
    place.and_then(|place| place.replicas.iter().find(|node| is_up(node))) == Some(&local.me)
}

fn drop_times(local: &LocalNode, delay_ms: u64) -> DropTimes {
    let time = &local.peering.time;
    DropTimes { now_ms: time.agreed_ms(), drop_ms: time.drop_ms().unwrap_or(0).saturating_sub(delay_ms) }
}

/// Whether this node has the only copy of a partition in its current layout.
pub(crate) fn has_only_copy(
    local: &LocalNode,
    view: &View,
    bucket: BucketId,
    partition: PartitionId,
) -> bool {
    let now = local.routing.load();
    now.place(bucket, partition.start(view.bits)).is_some_and(|(_, place)| place.alone().is_some())
}
