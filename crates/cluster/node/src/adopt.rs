//! Adopts layouts: the node creates a view of each new one, and its partitions refuse requests of older ones if
//! necessary.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slipring_bootstrap::Bootstrap;
use slipring_model::{BucketId, NodeId, planted};
use slipring_peering::{NO_MEMBER, Peering, outdates, proof_of};
use slipring_repair::HeldPartitions;
use slipring_replica::{Bucket, Stores, View};
use slipring_ring::{Layout, NodeEntry, NodeState};
use slipring_tasks::{block_in_place, coarse_sleep, warn_limited};

use crate::running::{Departure, Running};

/// The interval at which a node checks that its member of the layout group is alive.
const GROUP_WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// The delay between two greetings, each to another member.
const GREETING_INTERVAL: Duration = Duration::from_secs(2);
/// The time that a member has to answer a greeting.
const GREETING_PATIENCE: Duration = Duration::from_secs(1);

/// The stop reason if the layout has a start of this node that the node has not signed.
const UNKNOWN_START: &str = "the layout has a start of this node that this node has not signed: start the node again. \
                             If that does not help, compare `slipring status` on the other nodes";

/// Creates the view of a layout, opens its buckets and closes leftovers.
///
/// `before` is the current view, if there is one. The caller holds `held`'s turn until requests use the new view.
///
/// # Errors
/// The reason why the node cannot work with the layout.
pub(crate) fn prepare(
    stores: &Stores,
    held: &HeldPartitions,
    me: NodeId,
    before: Option<&View>,
    layout: &Arc<Layout>,
) -> Result<Arc<View>, String> {
    if let Err(error) = stores.disk.raise_format(layout.minimum_level()) {
        warn_limited!(%error, "the data directory keeps its format number for now; the next layout or start tries again");
    }
    let mut buckets: BTreeMap<BucketId, Arc<Bucket>> = BTreeMap::new();
    for (id, entry) in layout.buckets() {
        let known = before.and_then(|view| view.bucket(*id)).map(|known| Arc::clone(&known.bucket));
        let floor = layout.conversions().revision_floor(*id);
        let open =
            || stores.open(*id, entry, layout.bits()).inspect(|new| new.pass_counter(floor)).map(Arc::new);
        let bucket = known.map_or_else(open, Ok).map_err(|error| format!("cannot open a bucket: {error}"))?;
        bucket.name.set(&entry.name);
        bucket.capture.follow(layout, *id);
        bucket.quorum().resize(entry.policy.max_bytes);
        buckets.insert(*id, bucket);
    }
    if !held.split(layout) {
        return Err("the layout has fewer partitions than an earlier layout on this node".to_owned());
    }
    if let Some(before) = before.filter(|view| view.bits != layout.bits()) {
        before.end();
    }
    for bucket in buckets.values_mut().filter(|bucket| bucket.bits() != layout.bits()) {
        *bucket = Arc::new(bucket.split(layout.bits()));
    }
    let view = View::new(Arc::clone(layout), me, |id| {
        buckets.remove(&id).expect("every bucket of the layout was opened")
    });
    held.close_leftovers(&stores.meta, &view)
        .map_err(|error| format!("cannot store the list of this node's partitions: {error}"))?;
    Ok(Arc::new(view))
}

/// Checks this node's entry in a layout. The latest start in it must be the current one.
///
/// # Errors
/// The reason why the node must stop. A node whose place a copy has taken only stops serving.
pub(crate) fn check_own_start(
    bootstrap: &Bootstrap,
    peering: &Peering,
    entry: &NodeEntry,
) -> Result<(), String> {
    // The node would go on to remove its partitions, and with them the writes that it has accepted alone.
    if entry.role.state == NodeState::Lost && peering.starts.is_lone() {
        peering.report_lone_writes();
        return Err(NO_MEMBER.to_owned());
    }
    let own = &peering.own;
    if !entry.is_rolled_back(own.incarnation, own.boot) {
        return Ok(());
    }
    match proof_of(entry).filter(|proof| outdates(proof, own)) {
        Some(proof) => bootstrap.give_way_to(&proof),
        // The node must stop as well, but its directory may be the right one.
        None => Err(UNKNOWN_START.to_owned()),
    }
}

impl Running {
    /// Adopts a layout if it is newer than the current one.
    fn adopt(&self, layout: &Arc<Layout>) {
        // This takes long if there are many partitions.
        if let Err(reason) = block_in_place(|| self.try_to_adopt(layout)) {
            self.local.peering.tasks.fail(reason);
        }
    }

    fn try_to_adopt(&self, layout: &Arc<Layout>) -> Result<(), String> {
        let Self { local, .. } = self;
        let before = local.view();
        // Planted bug: a node adopts any layout that it receives, older ones too.
        if before.epoch() >= layout.epoch() && !planted("AdoptOlder") {
            return Ok(());
        }
        // The node would go on to remove its partitions, and with them the writes that only it has.
        self.bootstrap.check_not_given_up(layout).map_err(|reason| reason.to_string())?;
        let own = layout.nodes().get(&local.me);
        own.map_or(Ok(()), |entry| check_own_start(&self.bootstrap, &local.peering, entry))?;
        if own.is_none() && before.layout.nodes().contains_key(&local.me) {
            self.was_removed(&before);
            return Ok(());
        }
        let turn = self.held.turn();
        let view = prepare(&local.stores, &self.held, local.me, Some(&before), layout)?;
        // A change of a user has ended once requests use the new view.
        self.adopt_users(layout);
        self.cluster_settings.adopt(&before.layout, layout);
        self.shards.adopt(&view);
        self.requests.adopt(&view);
        local.routing.replace(Arc::clone(&view));
        view.raise_fences(local.peering.own.incarnation);
        drop(turn);
        self.repair.adopted(&before, &view);
        self.count_layout(&view);
        slipring_requests::regroup(&self.requests, &view);
        local.routing.adopted(view.epoch());
        local.peering.adopt(layout);
        Ok(())
    }

    /// Updates the users of the client ports.
    pub(crate) fn adopt_users(&self, layout: &Layout) {
        self.accounts.adopt(layout.users(), &|name| layout.bucket_named(name).map(|(id, _)| id));
    }

    pub(crate) fn count_layout(&self, view: &View) {
        self.metrics.epoch.set(view.epoch() as i64);
        self.metrics.partitions.set(view.layout.partition_count().into());
    }

    /// Stops the node because the layout does not contain it any more. If the node was leaving, this is the planned
    /// end.
    fn was_removed(&self, before: &View) {
        let own = before.layout.nodes().get(&self.local.me);
        let tasks = &self.local.peering.tasks;
        // A node without copies is removed by the same change with which it asks to leave.
        let has_asked = *self.departure.lock() == Departure::Ready;
        match has_asked || own.is_some_and(|entry| entry.role.state == NodeState::Leaving) {
            true => tasks.finish(NO_MEMBER.to_owned()),
            false => {
                self.local.peering.report_lone_writes();
                tasks.fail(NO_MEMBER.to_owned());
            }
        }
    }

    /// Adopts each new layout on which the group agrees.
    pub(crate) async fn run_follower(self: Arc<Self>) {
        let mut layouts = self.local.routing.group().layout();
        loop {
            let layout = layouts.borrow_and_update().clone();
            if let Some(layout) = layout {
                self.adopt(&layout);
            }
            if layouts.changed().await.is_err() {
                return;
            }
        }
    }

    /// Stops the node if its member of the layout group has failed, because its layout would become stale. A node alone
    /// in its cluster stays, so that its data can be read.
    pub(crate) async fn run_group_watch(self: Arc<Self>) {
        loop {
            coarse_sleep(GROUP_WATCH_INTERVAL).await;
            let has_peers = self.local.view().layout.nodes().len() > 1;
            if let Some(reason) = self.local.routing.group().failure().filter(|_| has_peers) {
                return self
                    .local
                    .peering
                    .tasks
                    .fail(format!("this node's member of the layout group has failed: {reason}"));
            }
        }
    }

    /// Greets one member after the other. Without greetings, a node that never votes would not learn that its group was
    /// recovered without it.
    pub(crate) async fn run_greetings(self: Arc<Self>) {
        let local = &self.local;
        let mut last = local.me;
        loop {
            coarse_sleep(GREETING_INTERVAL).await;
            let view = local.view();
            let is_there = |node: &&NodeId| **node != local.me && local.peering.is_reachable(**node);
            let members = || view.layout.nodes().keys().filter(is_there);
            let next = members().find(|node| **node > last).or_else(|| members().next());
            // Planted bug: a node that is not a voter does not contact the layout group.
            if let Some(next) = next.filter(|_| !planted("NeverContactGroup")) {
                last = *next;
                local.routing.group().greet(last, GREETING_PATIENCE).await;
            }
        }
    }
}
