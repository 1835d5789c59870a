//! A running node, as programs and operators use it. Gateways reach its insides through [`Internals`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_accounts::{Right, check};
use slipring_layout_group::{GroupStatus, PROPOSAL_PATIENCE};
use slipring_model::bucket::ReadMode;
use slipring_model::{BucketId, BucketPolicy, ClusterId, Error, ErrorKind, NodeId, Space, limits};
use slipring_peering::{MemberStatus, Presence};
use slipring_replica::View;
use slipring_requests::{Call, CallOptions, Transaction};
use slipring_ring::{
    Addresses, Applied, Changes, Command, LabelChange, Layout, Spread, objection, objection_to_force,
};
use slipring_service::Service;
use slipring_tasks::{Boxed, Opaque, block_in_place, join_all};
use slipring_wire::Request;
use tokio::sync::watch;

use crate::channels::Channels;
use crate::history::{self, Edit};
use crate::internals::Internals;
use crate::plan::{self, Proposal};
use crate::running::Running;
use crate::status::Status;

/// After the deletion of a bucket, this time lets its replicas learn of it, and the last lease of their leader run out.
const LEASE_END: Duration = Duration::from_millis(500);

/// The end of an objection to a change.
const ADVICE: &str =
    "nothing was changed. Preview it with the flags of `slipring layout plan`, or override with --force";
/// The number of attempts to make a change while the layout changes, and the rest before the next attempt.
const CHANGE_ATTEMPTS_MAX: usize = 20;
const CHANGE_DELAY: Duration = Duration::from_millis(50);
/// The time that a peer has to acknowledge that this node stops.
const GOODBYE_PATIENCE: Duration = Duration::from_millis(200);

/// Whether an operator overrides an objection to a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Force {
    /// An objection stops the change.
    #[default]
    Off,
    /// The change is made in spite of an objection. A node that answers is given up only if `named` contains it.
    On {
        /// The nodes that the operator named by their whole ids, so that none is given up by mistake.
        named: Vec<NodeId>,
    },
}

/// A handle for a running node. Clones refer to the same node.
///
/// | task | methods |
/// |---|---|
/// | run requests | [`call`](Self::call), [`call_shared`](Self::call_shared), [`transaction`](Self::transaction) |
/// | use many keys | [`scan`](Self::scan), [`count`](Self::count), [`clear`](Self::clear), [`watch`](Self::watch) |
/// | run your own tasks | [`run_worker`](Self::run_worker), [`spawn`](Self::spawn), [`in_background`](Self::in_background) |
/// | check health | [`is_ready`](Self::is_ready), [`status`](Self::status), [`metrics`](Self::metrics) |
/// | inspect data | [`explain`](Self::explain), [`hot_keys`](Self::hot_keys), [`conflicts`](Self::conflicts) |
/// | change the cluster | [`layout`](Self::layout), [`plan`](Self::plan), [`change`](Self::change), [`split`](Self::split) |
/// | manage access | [`users`](Self::users), [`create_token`](Self::create_token) |
/// | stop | [`shutdown`](Self::shutdown), [`leave`](Self::leave), [`stopped`](Self::stopped) |
#[derive(Clone)]
pub struct Node {
    pub(crate) running: Opaque<Running>,
    /// Set only in the handles of a program, which is warned if it drops the last of them without a shutdown.
    pub(crate) _owner: Option<Arc<dyn std::any::Any + Send + Sync>>,
}

impl Node {
    pub(crate) fn new(running: Arc<Running>) -> Self {
        Self { running: running.into(), _owner: None }
    }

    /// This node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.running.local.me
    }

    /// The number of this node's starts.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.running.local.peering.own.incarnation
    }

    /// The cluster to which this node belongs.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.running.local.view().layout.cluster()
    }

    /// The addresses of this node, as it announces them to others.
    #[must_use]
    pub fn addresses(&self) -> &Addresses {
        &self.running.local.peering.own.addresses
    }

    /// The layout with which this node works.
    #[must_use]
    pub fn layout(&self) -> Arc<Layout> {
        Arc::clone(&self.running.local.view().layout)
    }

    /// The bucket with this name.
    #[must_use]
    pub fn bucket_named(&self, name: &str) -> Option<BucketId> {
        self.running.local.view().layout.bucket_named(name).map(|(id, _)| id)
    }

    /// Whether a bucket with this id exists.
    #[must_use]
    pub fn has_bucket(&self, bucket: BucketId) -> bool {
        self.running.local.routing.load().bucket(bucket).is_some()
    }

    /// Runs one request of a service on a key of a bucket.
    ///
    /// The result is ready at once if this node can answer alone. Otherwise the request continues even if the call is
    /// dropped.
    pub fn call<S: Service>(
        &self,
        service: &'static S,
        bucket: BucketId,
        key: Bytes,
        request: S::Request,
        options: CallOptions,
    ) -> Call<S::Response> {
        slipring_requests::call(&self.running.requests, service, bucket, &key, request, &options, None)
    }

    /// As [`Self::call`], but the request shares messages and writes to the disk with those of other tasks that are ready now.
    /// It starts only when it is awaited.
    ///
    /// # Errors
    /// Those of [`Self::call`].
    pub async fn call_shared<S: Service>(
        &self,
        service: &'static S,
        bucket: BucketId,
        key: Bytes,
        request: S::Request,
        options: CallOptions,
    ) -> Result<S::Response, Error> {
        Internals::of(self).call_with_ttl(service, bucket, key, request, options, None).await
    }

    /// Begins a transaction on keys of a bucket with one hash tag, or on any keys of a strong bucket.
    pub fn transaction(&self, bucket: BucketId) -> Transaction {
        Transaction::new(Arc::clone(&self.running.requests), bucket)
    }

    /// Runs a JSON request of the service with this name on a key of a bucket. Returns the response as JSON.
    ///
    /// # Errors
    /// - `Invalid`: this node does not run the service, or the JSON is no request of it.
    /// - `Internal`: the request was run, but its response has no JSON form.
    /// - The errors of [`Self::call`].
    pub fn call_json(
        &self,
        service: &str,
        (bucket, key): (BucketId, Bytes),
        request: &[u8],
        options: CallOptions,
    ) -> BoxFuture<'static, Result<Bytes, Error>> {
        self.running.services.call_json(&self.running.requests, service, (bucket, key), (request, options))
    }

    /// Changes the layout through its group: creates or deletes a bucket, or changes roles of nodes.
    ///
    /// Returns when this node works with the change.
    ///
    /// # Errors
    /// - `Forbidden`: the client may not change the cluster.
    /// - `Conflict`: the command is refused.
    /// - `Unavailable`: the group has no majority.
    /// - `OutcomeUnknown`: the answer was lost, or the change is made but this node does not work with it yet. The
    ///   caller may send the same command again.
    /// - `Invalid`: this node does not run the service of a new bucket, or the bucket has less than the service needs.
    pub async fn propose(&self, command: Command) -> Result<Applied, Error> {
        check(Right::Manage, None, &[], &[])?;
        self.commit(command).await
    }

    /// Like [`Node::propose`], for work that needs no permission of the caller.
    pub(crate) fn commit(&self, command: Command) -> Boxed<'_, Result<Applied, Error>> {
        self.commit_edit(Edit::Command { command, number: None })
    }

    pub(crate) fn commit_edit(&self, edit: Edit) -> Boxed<'_, Result<Applied, Error>> {
        Boxed::new(async move {
            self.running.requests.check_open()?;
            if let Some(Command::CreateBucket { policy, .. }) = edit.command() {
                self.running.requests.check_policy(policy)?;
                self.running.requests.check_room_for_bucket()?;
            }
            let deleted = match edit.command() {
                Some(Command::DeleteBucket { name }) => self.bucket_named(&name.to_string()),
                _ => None,
            };
            if let Some(bucket) = deleted {
                for application in self.running.applications() {
                    application.prepare_deletion(bucket).await?;
                }
            }
            let routing = &self.running.local.routing;
            let has_leases = |bucket| {
                self.layout()
                    .buckets()
                    .get(&bucket)
                    .is_some_and(|entry| entry.policy.reads == ReadMode::Lease)
            };
            let ends_leases = deleted.is_some_and(has_leases);
            let is_swap = matches!(edit, Edit::Labels(LabelChange::Swap(_)) | Edit::Fence(_));
            let applied =
                history::propose(routing, self.running.repair.global(), edit, self.wall_ms()).await?;
            let mut epochs = routing.epochs();
            let is_known = epochs.wait_for(|_| is_known(&routing.load(), applied, deleted));
            if tokio::time::timeout(PROPOSAL_PATIENCE, is_known).await.is_err() {
                let advice = if is_swap { "do not repeat it, and" } else { "try again, or" };
                let message = format!(
                    "the change is made, but this node does not work with it yet: {advice} see `slipring status`"
                );
                return Err(Error::new(ErrorKind::OutcomeUnknown, message));
            }
            // A leader that is cut off answers from the deleted bucket until its lease ends, and the name may be used again.
            if ends_leases {
                tokio::time::sleep(LEASE_END).await;
            }
            Ok(applied)
        })
    }

    /// Changes roles of nodes and numbers of copies. Without force, it refuses changes that remove copies or
    /// acknowledged writes.
    ///
    /// Returns when this node works with the change. `expected_epoch` is the epoch of the layout for which the change
    /// was planned.
    ///
    /// # Errors
    /// Those of [`Node::propose`], and `Conflict` with the reason if the change needs force, or if force is not enough.
    pub async fn change(
        &self,
        changes: Changes,
        expected_epoch: Option<u64>,
        force: Force,
    ) -> Result<Applied, Error> {
        self.check_spreads(&changes)?;
        let peering = &self.running.local.peering;
        if !self.running.keeps_majority(&self.layout(), &changes) {
            let message = "the layout group would lose its majority with these nodes; nothing was changed: start the voters that are \
                           down, and remove one node at a time";
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        if let Force::On { named } = force {
            if let Some(objection) = objection_to_force(&changes, &named, |node| peering.is_up(node)) {
                return Err(Error::new(ErrorKind::Conflict, format!("{objection}; nothing was changed")));
            }
            return self.propose(changes.command(expected_epoch)).await;
        }
        for application in self.running.applications() {
            if let Some(objection) = application.objection(changes.clone()).await {
                return Err(Error::new(ErrorKind::Conflict, format!("{objection}; {ADVICE}")));
            }
        }
        if let Some(objection) = self.running.objection_of_copies(&changes).await {
            return Err(Error::new(ErrorKind::Conflict, format!("{objection}; {ADVICE}")));
        }
        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let layout = self.layout();
            let is_up = |node| peering.is_up(node);
            if let Some(objection) = block_in_place(|| objection(&layout, &changes, is_up))? {
                return Err(Error::new(ErrorKind::Conflict, format!("{objection}; {ADVICE}")));
            }
            // The change must apply to the layout that was checked.
            let checked = expected_epoch.or(Some(layout.epoch()));
            match self.propose(changes.clone().command(checked)).await {
                Err(error) if error.kind == ErrorKind::Conflict && expected_epoch.is_none() => {
                    tokio::time::sleep(CHANGE_DELAY).await;
                    if self.layout().changed_at() == layout.changed_at() {
                        return Err(error);
                    }
                }
                changed => return changed,
            }
        }
        let message = "the layout keeps changing; nothing was changed, try again";
        Err(Error::new(ErrorKind::Conflict, message))
    }

    /// Checks that buckets still meet the needs of their services.
    fn check_spreads(&self, changes: &Changes) -> Result<(), Error> {
        let layout = self.layout();
        for Spread { bucket, replicas } in &changes.spreads {
            if let Some(entry) = layout.buckets().get(bucket) {
                let requests = &self.running.requests;
                let policy = BucketPolicy { replicas: *replicas, ..entry.policy.clone() };
                // The layout refuses an impossible number itself, and names the bucket.
                if policy.validate().is_ok() && requests.check_policy(&entry.policy).is_ok() {
                    requests.check_policy(&policy)?;
                }
            }
        }
        Ok(())
    }

    /// The plan of some changes, with the data that they would move. Changes nothing.
    ///
    /// # Errors
    /// `Conflict`: the changes would be refused.
    pub async fn plan(&self, changes: &Changes) -> Result<Proposal, Error> {
        let mut proposal =
            plan::plan(&self.running.local, &self.running.ranges, self.running.shards.own(), changes).await?;
        if proposal.objection.is_none() {
            proposal.objection = self.running.objection_of_copies(changes).await;
        }
        Ok(proposal)
    }

    /// The plan of a split into `partitions` partitions. Changes nothing.
    ///
    /// # Errors
    /// `Invalid`: this number of partitions is not possible. `Conflict`: the split would be refused.
    pub fn plan_split(&self, partitions: u32) -> Result<Proposal, Error> {
        plan::plan_split(&self.layout(), bits_of(partitions)?)
    }

    /// Splits the ring into `partitions` partitions, twice as many as now. Does nothing if the ring has that many
    /// already.
    ///
    /// Returns when this node works with the change. `expected_epoch` is the epoch of the layout for which the split
    /// was planned.
    ///
    /// # Errors
    /// Those of [`Node::propose`], and `Invalid` if this number of partitions is not possible.
    pub async fn split(&self, partitions: u32, expected_epoch: Option<u64>) -> Result<Applied, Error> {
        let bits = bits_of(partitions)?;
        let layout = self.layout();
        if layout.bits() == bits {
            return Ok(Applied::Changed { epoch: layout.epoch() });
        }
        // A refused command must not enter the log, because older releases could not read it.
        plan::plan_split(&layout, bits)?;
        self.propose(Command::Split { bits, expected_epoch }).await
    }

    /// The nodes that hold a key, in the order in which they are asked.
    #[must_use]
    pub fn preference_list(&self, bucket: BucketId, key: &[u8]) -> Vec<NodeId> {
        let view = self.running.local.view();
        let place = view.place(bucket, view.layout.together(bucket).position(key));
        place.map(|(_, place)| place.replicas.to_vec()).unwrap_or_default()
    }

    /// Whether this node can send requests to `peer`. Always `true` for this node itself.
    #[must_use]
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.running.local.peering.is_reachable(peer)
    }

    /// Whether clients should use a member. Always so for this node itself.
    #[must_use]
    pub fn presence(&self, node: NodeId) -> Presence {
        self.running.local.peering.presence(node)
    }

    /// The state of another member according to gossip: a hint for people and for routing. `None` without gossip.
    #[must_use]
    pub fn member(&self, peer: NodeId) -> Option<MemberStatus> {
        let peering = &self.running.local.peering;
        peering.gossip.member(peer, peering.now())
    }

    /// Whether the cluster has agreed to this node's start. Only then does the node serve its copies.
    #[must_use]
    pub fn is_agreed(&self) -> bool {
        self.running.local.peering.is_agreed()
    }

    /// Whether this node founded its cluster during its current start.
    #[must_use]
    pub fn has_founded(&self) -> bool {
        self.running.bootstrap.has_founded(&self.layout())
    }

    /// Whether this node can serve clients: the cluster has agreed to its start, and it reaches most of its peers.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.running.check_serves().is_ok()
    }

    /// Whether clients should use this node: it serves, and it has caught up with every peer that it could reach since
    /// its start.
    ///
    /// A peer that fails later does not change this.
    ///
    /// # Errors
    /// The reason why the node is not ready.
    pub fn is_ready(&self) -> Result<(), String> {
        self.running.check_ready()
    }

    /// The reason why this node accepts only reads and deletions, or only reads. `None` if it accepts all writes.
    ///
    /// The node is ready even so, because it passes other writes to replicas with room.
    #[must_use]
    pub fn why_reads_only(&self) -> Option<String> {
        self.running.local.stores.why_reads_only()
    }

    /// The used and the free space on disk and in the memory for buckets.
    #[must_use]
    pub fn spaces(&self) -> (Space, Space) {
        self.running.local.stores.spaces()
    }

    /// The state of the cluster as this node sees it. Each member reports its own part.
    pub async fn status(&self) -> Status {
        self.running.status().await
    }

    /// The layout group as this node sees it.
    #[must_use]
    pub fn layout_group(&self) -> GroupStatus {
        self.running.local.routing.group().status()
    }

    /// The channels of the cluster, for publish/subscribe.
    #[must_use]
    pub fn channels(&self) -> &Channels {
        &self.running.channels
    }

    /// The node's counters, in Prometheus' text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        self.running.metrics_text()
    }

    /// The time on which the members' clocks agree, in Unix milliseconds. Values expire by this time.
    #[must_use]
    pub fn wall_ms(&self) -> u64 {
        self.running.local.peering.time.agreed_ms()
    }

    /// The milliseconds by which this node's clock is ahead of the agreed time. Negative if it is behind.
    #[must_use]
    pub fn clock_ahead_ms(&self) -> i64 {
        let ahead_ms = &self.running.local.peering.time.judgement().ahead_ms;
        ahead_ms.get(&self.id()).copied().unwrap_or(0)
    }

    /// A channel that receives the reason when the node must stop. Examples are a failed disk and a directory that was
    /// rolled back.
    #[must_use]
    pub fn stopped(&self) -> watch::Receiver<Option<String>> {
        self.running.local.peering.tasks.ended()
    }

    /// A channel that holds `true` once [`Node::shutdown`] has begun. Requests that wait for an event must end then.
    #[must_use]
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.running.stopping.subscribe()
    }

    /// Whether the node stops because it has left the cluster, as its operator asked.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.running.local.peering.tasks.has_finished()
    }

    /// Whether the node stops because the cluster has given it up. Its next start joins the cluster again.
    #[must_use]
    pub fn was_given_up(&self) -> bool {
        self.running.bootstrap.has_ticket()
    }

    /// The reason why this node answers no client, if a member reports that the cluster continues without it.
    #[must_use]
    pub fn claimed(&self) -> Option<String> {
        self.running.local.peering.disputes.first()
    }

    /// Hands the lead of shards over, finishes requests in flight, flushes, notifies the peers and stops. The node stays a member.
    ///
    /// # Errors
    /// `Unavailable`: the last flush failed, and not for lack of space. Writes that were acknowledged as forced to disk
    /// are safe.
    pub async fn shutdown(&self) -> Result<(), Error> {
        let Running { local, shards, .. } = &*self.running;
        let peering = &local.peering;
        self.running.stopping.send_replace(true);
        shards.hand_over().await;
        let deadline = local.now().after(local.timeouts.request);
        let leaving = peering.gossip.leave();
        let finished = || self.running.finish_requests(deadline);
        finished().await;
        let view = local.view();
        let tell_peers = |request: Request| {
            let peers = view.layout.nodes().keys().filter(|node| **node != local.me);
            let replies = peers.map(|peer| peering.request(*peer, request.clone(), GOODBYE_PATIENCE));
            join_all(replies)
        };
        tell_peers(Request::Goodbye).await;
        // Peers have forwarded requests until they received the goodbye.
        finished().await;
        self.running.requests.resign(deadline.since(local.now())).await;
        // Closing a connection drops the replies that wait in it. A goodbye overtakes no message, so a peer that answers it
        // has received them.
        tell_peers(Request::Goodbye).await;
        leaving.await;
        // A later write would miss the last sync, or wait for timers that no longer run.
        self.running.requests.close();
        local.routing.group().shutdown().await;
        peering.tasks.stop();
        shards.stop();
        peering.transport().shutdown();
        // The logs repeat what a failure leaves in the tables, and no count is kept for such a bucket.
        view.buckets().for_each(|known| drop(known.bucket.checkpoint_tables()));
        let flushed = local.stores.disk.make_durable();
        // A count includes the unlogged writes, so it is valid only once they are durable.
        if flushed.is_ok() {
            view.buckets().for_each(|bucket| local.stores.keep_count(&bucket.bucket));
        }
        match flushed {
            Err(error) if error.passes() => {
                tracing::warn!(%error, "the operating system has the last writes, but they are not forced to disk");
                Ok(())
            }
            synced => synced.map_err(|error| Error::unavailable(error.to_string())),
        }
    }
}

/// Whether a view includes a change of the layout. `deleted` is the bucket that the change deletes.
fn is_known(view: &View, applied: Applied, deleted: Option<BucketId>) -> bool {
    match applied {
        Applied::Changed { epoch } => view.epoch() >= epoch,
        // Ids of buckets only rise. If a later bucket exists, this one was deleted again.
        Applied::Bucket(bucket) => view.layout.buckets().range(bucket..).next().is_some(),
        Applied::Node { .. } | Applied::Done => deleted.is_none_or(|bucket| view.bucket(bucket).is_none()),
    }
}

/// The number of bits that name one of `partitions` partitions.
fn bits_of(partitions: u32) -> Result<u8, Error> {
    let most = 1_u32 << limits::PARTITION_BITS_MAX;
    if partitions.is_power_of_two() && (2..=most).contains(&partitions) {
        return Ok(partitions.trailing_zeros() as u8);
    }
    let message = format!("{partitions} partitions are not possible: choose a power of two from 2 to {most}");
    Err(Error::new(ErrorKind::Invalid, message))
}
