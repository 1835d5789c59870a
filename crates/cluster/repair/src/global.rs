//! Global buckets: every cluster of a federation has copies, serves them alone, and sends its writes to all others.
//!
//! Each node keeps a `Neighbour` for each other cluster, with one outbox for each bucket. `catalogue.rs` learns the buckets of that
//! cluster. `send.rs` sends this node's writes, and `compare.rs` finds those that were lost. `serve.rs` answers for the whole of
//! this cluster. `rounds.rs` runs the purge over all clusters. `upgrade.rs` keeps new cells away from earlier releases.
//! `unsent.rs` finds the writes that a removed cluster may not have sent. `stale.rs` reports the buckets that miss the writes
//! of the others.
//!
//! Invariant: a cell travels with the round of the purge after which it was read. A cluster with a later round refuses it.

mod catalogue;
mod compare;
mod message;
mod metrics;
mod neighbour;
mod rounds;
mod send;
mod serve;
mod stale;
mod unsent;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, select_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use slipring_model::{BucketId, Error, Moment};
use slipring_replica::{BucketView, View};
use slipring_requests::{LocalNode, Requests};
use slipring_ring::{Amendment, Proposal, Seat};
use slipring_tasks::{Boxed, coarse_sleep};
use slipring_wire::OwnLag;
use tokio::time::sleep;

use crate::anti_entropy::AntiEntropy;
use crate::hints::Hints;
use crate::purge::{Purge, held};
use metrics::Metrics;
use neighbour::Neighbour;
pub use unsent::UnsentKeys;

/// The interval between two looks at the members, and at the buckets of each.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time after its start in which a node drops no expired value of a global bucket, unless it knows the clocks of all clusters.
const CLOCKS_PATIENCE: Duration = Duration::from_secs(60);

/// The way to the other clusters, which the federation provides.
pub trait OtherClusters: Send + Sync {
    /// The members as this node has last read them. `None` if it does not know them, or the others have excluded this cluster.
    fn members(&self) -> Option<Membership>;

    /// The members at a moment during the call.
    fn current_members(self: Arc<Self>) -> BoxFuture<'static, Result<Membership, Error>>;

    /// Asks a node of another member, which answers with [`Global::answer`]. A long question may be large, or take minutes.
    fn ask(
        self: Arc<Self>,
        member: u32,
        question: Bytes,
        is_long: bool,
    ) -> BoxFuture<'static, Result<Bytes, Error>>;

    /// The other members that are known to require this protocol version or a later one.
    fn members_requiring(&self, level: u8) -> BTreeSet<u32>;
}

/// The members of a federation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Changes when this cluster joins or leaves a federation.
    pub seat: u64,
    /// Changes with the members.
    pub epoch: u64,
    /// The number of this cluster.
    pub own: u32,
    /// The numbers of the others, each with a name for people.
    pub others: BTreeMap<u32, String>,
}

impl Membership {
    /// This membership, as the layout names it.
    fn layout_seat(&self) -> Seat {
        Seat { id: self.seat, last_member: self.others.keys().copied().fold(self.own, u32::max) }
    }
}

/// The work of one node on global buckets.
pub struct Global {
    local: LocalNode,
    anti_entropy: Arc<AntiEntropy>,
    purge: Arc<Purge>,
    hints: Arc<Hints>,
    clusters: OnceLock<Weak<dyn OtherClusters>>,
    neighbours: Mutex<BTreeMap<u32, Arc<Neighbour>>>,
    metrics: Metrics,
}

impl Global {
    pub(crate) fn new(
        local: LocalNode,
        (anti_entropy, purge, hints): (Arc<AntiEntropy>, Arc<Purge>, Arc<Hints>),
        registry: &mut Registry,
    ) -> Self {
        let (clusters, neighbours) = Default::default();
        Self { local, anti_entropy, purge, hints, clusters, neighbours, metrics: Metrics::register(registry) }
    }

    /// Sets the way to the other clusters. Only the first call has an effect.
    pub fn connect(&self, clusters: Weak<dyn OtherClusters>) {
        self.clusters.get_or_init(|| clusters);
    }

    /// The lag of this node in each bucket, for each other cluster.
    #[must_use]
    pub fn lags(&self) -> Vec<OwnLag> {
        self.neighbours().iter().flat_map(|neighbour| neighbour.lags(self.local.now())).collect()
    }

    /// Whether this node has learned the buckets of another cluster.
    #[must_use]
    pub fn has_heard(&self, member: u32) -> bool {
        self.neighbours.lock().get(&member).is_some_and(|neighbour| neighbour.has_heard())
    }

    /// The time since the oldest expired value of a bucket has expired, among the values that this node still stores.
    #[must_use]
    pub fn expiry_wait(&self, bucket: BucketId) -> Duration {
        let view = self.local.view();
        let Some(known) = view.bucket(bucket) else { return Duration::ZERO };
        let earliest_ms =
            held(known).filter_map(|(partition, _)| known.bucket.earliest_expiry_ms(partition)).min();
        let now_ms = self.local.peering.time.agreed_ms();
        Duration::from_millis(now_ms.saturating_sub(earliest_ms.unwrap_or(now_ms)))
    }

    /// Records in the layout whether this cluster is excluded from its federation. Its nodes then reject writes to global buckets,
    /// also right after a restart.
    ///
    /// # Errors
    /// The layout group has not agreed, or a member runs an earlier release.
    pub fn set_excluded(&self, is_excluded: bool) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move {
            if self.local.view().layout.is_excluded_from_federation() == is_excluded {
                return Ok(());
            }
            self.submit(Proposal::Amendment(Amendment::SetExcluded(is_excluded))).await
        })
    }

    /// The milliseconds by which the slowest clocks of another cluster are behind.
    pub(crate) fn clock_lead_ms(&self) -> u64 {
        let has_heard_all =
            || self.members().is_ok_and(|members| members.others.keys().all(|other| self.has_heard(*other)));
        if self.local.now().since(Moment(0)) < CLOCKS_PATIENCE && !has_heard_all() {
            return u64::MAX;
        }
        let leads = self.neighbours().into_iter().map(|neighbour| neighbour.clock_ahead_ms());
        leads.max().unwrap_or(0).try_into().unwrap_or(0)
    }

    pub(crate) fn refresh_metrics(&self) {
        let lags =
            |neighbour: &Arc<Neighbour>| (neighbour.title.lock().clone(), neighbour.lags(self.local.now()));
        self.metrics.refresh(self.neighbours().iter().map(lags));
        self.metrics.expiry_waits.clear();
        self.metrics.stale.clear();
        for BucketView { bucket, .. } in globals(&self.local.view()) {
            let labels = [("bucket", bucket.name.to_string())];
            self.metrics
                .expiry_waits
                .get_or_create(&labels)
                .set(self.expiry_wait(bucket.id).as_secs() as i64);
            self.metrics.stale.get_or_create(&labels).set(self.staleness(bucket.id).is_some().into());
        }
    }

    /// Runs until the node stops. `interval` is that of the purge, and of comparisons.
    pub(crate) async fn run(self: Arc<Self>, requests: Arc<Requests>, interval: Duration) {
        tokio::join!(
            self.follow_members(&requests, interval),
            self.pass_notes_on(),
            self.follow_upgrades(),
            self.run_rounds(&requests, interval)
        );
    }

    async fn follow_members(&self, requests: &Requests, interval: Duration) {
        let (mut workers, mut seat) = (FuturesUnordered::new(), None);
        loop {
            let members = self.members().ok();
            let is_same = |member: &u32| {
                members.as_ref().is_some_and(|now| Some(now.seat) == seat && now.others.contains_key(member))
            };
            self.neighbours
                .lock()
                .extract_if(.., |member, _| !is_same(member))
                .for_each(|(_, gone)| gone.end());
            if let Some(members) = members {
                // Before the first look, notes of an earlier start may have been lost.
                let is_first = seat.replace(members.seat).is_none();
                self.note_seat(&members);
                for (member, title) in members.others {
                    let mut neighbours = self.neighbours.lock();
                    let neighbour = neighbours.entry(member).or_insert_with(|| {
                        let now = self.local.now();
                        let neighbour =
                            Arc::new(Neighbour::new(member, members.seat, member < members.own, now));
                        neighbour.follow(&self.local.view(), now, is_first);
                        workers.push(self.work_with(Arc::clone(&neighbour), requests, interval));
                        neighbour
                    });
                    *neighbour.title.lock() = title;
                }
            }
            let working = async {
                while workers.next().await.is_some() {}
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = working => {}
                () = coarse_sleep(INTERVAL / 5) => {}
            }
        }
    }

    async fn follow_upgrades(&self) {
        loop {
            coarse_sleep(INTERVAL).await;
            if self.local.routing.group().is_leader()
                && let Err(error) = self.upgrade_buckets().await
            {
                tracing::debug!(%error, "a global bucket keeps the earlier merge rules");
            }
        }
    }

    async fn work_with(&self, neighbour: Arc<Neighbour>, requests: &Requests, interval: Duration) {
        tokio::select! {
            biased;
            () = neighbour.ended() => {}
            () = self.follow_catalogue(&neighbour, requests) => {}
            () = self.send(&neighbour) => {}
            () = self.compare_regularly(&neighbour, interval) => {}
        }
    }

    /// Hands the notes of this node's writes to the outboxes of all clusters.
    async fn pass_notes_on(&self) {
        let mut epochs = self.local.routing.epochs();
        loop {
            let (view, now, neighbours) = (self.local.view(), self.local.now(), self.neighbours());
            neighbours.iter().for_each(|neighbour| neighbour.follow(&view, now, false));
            let mut waits = vec![epochs.changed().map(drop).boxed()];
            for BucketView { bucket, .. } in globals(&view) {
                let Some(written) = bucket.quorum().written() else { continue };
                let taken = written.take();
                let overflowed = neighbours.iter().map(|neighbour| neighbour.note(bucket.id, &taken, now));
                self.metrics.overflowed.inc_by(overflowed.sum());
                waits.push(written.wait().boxed());
            }
            drop(select_all(waits).await);
            sleep(send::PACE).await;
        }
    }

    fn clusters(&self) -> Result<Arc<dyn OtherClusters>, Error> {
        let clusters = self.clusters.get().and_then(Weak::upgrade);
        clusters
            .ok_or_else(|| Error::unavailable("this node has stopped, or has no federation in its program"))
    }

    fn members(&self) -> Result<Membership, Error> {
        self.clusters()?.members().ok_or_else(|| Error::unavailable("this node does not know the members"))
    }

    fn neighbours(&self) -> Vec<Arc<Neighbour>> {
        self.neighbours.lock().values().cloned().collect()
    }
}

fn globals(view: &View) -> impl Iterator<Item = &BucketView> {
    view.buckets().filter(|bucket| bucket.bucket.policy.is_global())
}
