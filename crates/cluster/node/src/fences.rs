//! Changes the labels of buckets under a fence, so that no node uses the former labels afterwards.
//!
//! The node of the client drives the steps of `ring`'s fence. If it dies, the leader of the layout group lifts the fence.
//! The driver of a conversion raises and seals its fence here too, but copies the last changes before it commits.
//!
//! Invariant: the change commits only after a majority of each shard's replicas knows the seal, and its leader has applied all
//! earlier writes. A member that has missed the seal therefore commits no entry, and its requests are rejected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_layout_group::PROPOSAL_PATIENCE;
use slipring_model::{Backoff, BucketId, Error, ErrorKind, NodeId};
use slipring_repair::RaisedFence;
use slipring_ring::{Amendment, Applied, FenceChange, Layout, Proposal, Replica, Switch};
use slipring_service::RedisReply;
use slipring_tasks::{Boxed, block_in_place, coarse_sleep, join_all, try_join_all};
use tokio::time::{Instant, sleep, timeout};

use crate::application::Application;
use crate::conversions::commit_patiently;
use crate::history::Edit;
use crate::internals::Internals;
use crate::node::Node;

/// The application under whose name the questions travel. It has no buckets.
const SERVICE: &str = "label fence";
/// The time for which a change is repeated, in request timeouts, while other fences or long requests are in its way.
const PATIENCE_TIMEOUTS: u32 = 8;
/// The leader of the layout group lifts a fence that has not changed for this many request timeouts.
const ABANDONED_TIMEOUTS: u32 = 4;
/// The time for a step whose duration is unknown. It takes many syncs in a row, so slow disks exceed the usual patience.
const FIRST_STEP_PATIENCE: Duration = Duration::from_secs(15);
/// While clients pause, a step may take this many times as long as the raising of the fence.
const STEP_PATIENCE_FACTOR: u32 = 3;
/// The least and the most delay between two attempts.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(500));
/// The rest before a member is asked again.
const INSIST_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between two looks for an abandoned fence.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// A request is in no table between two of its steps, so a member must be idle at several checks in a row.
const IDLE_CHECKS: u32 = 3;
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// A question for a member. Its answer is the member's epoch.
#[derive(Default, Serialize, Deserialize)]
struct Question {
    /// The member answers once it uses this layout.
    epoch: u64,
    /// It also waits for its requests on these buckets.
    drained: BTreeSet<BucketId>,
}

/// The fences of one node.
pub(crate) struct Fencer {
    node: Node,
    /// The number of running clearings of each bucket. They have no request in flight between two pages.
    clearings: Mutex<BTreeMap<BucketId, usize>>,
    /// The changes of this node take turns, so that they do not crowd the layout group.
    turn: tokio::sync::Mutex<()>,
}

/// Keeps fences from sealing a bucket until it is dropped.
pub(crate) struct Clearing(Arc<Fencer>, BucketId);

impl Fencer {
    pub(crate) fn start(node: Node) {
        let fencer = Arc::new(Self { node: node.clone(), clearings: Mutex::default(), turn: <_>::default() });
        Internals::of(&node).add_application(&fencer);
        node.run_worker("abandoned fences", Boxed::new(fencer.lift_abandoned()));
    }

    pub(crate) fn of(node: &Node) -> Result<Arc<Self>, Error> {
        Internals::of(node)
            .application()
            .ok_or_else(|| Error::unavailable("the node starts or stops; use another one"))
    }

    /// Makes a change, and returns when the members that answer use it.
    ///
    /// # Errors
    /// `Conflict`: the layout refuses it. `Unavailable`: nothing was changed. `OutcomeUnknown`.
    pub(crate) fn switch(&self, switch: Switch) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move {
            let patience = self.request_timeout() * PATIENCE_TIMEOUTS;
            let deadline = Instant::now() + patience;
            let _turn = timeout(patience, self.turn.lock()).await;
            let mut backoff = Backoff::new(RETRY_DELAYS.0, RETRY_DELAYS.1);
            loop {
                match self.attempt(switch.clone()).await {
                    Ok(()) => return Ok(()),
                    Err(Failure::Final(error)) => return Err(error),
                    Err(Failure::Passing(error)) if Instant::now() >= deadline => {
                        return Err(Error::unavailable(format!("{error}; nothing was changed: try again")));
                    }
                    Err(Failure::Passing(_)) => sleep(backoff.next_delay()).await,
                }
            }
        })
    }

    /// Adopts the layout of a majority of the voters. It includes the seal of every change that has ended.
    ///
    /// # Errors
    /// `Unavailable`: too few of them answer.
    pub(crate) async fn confirm_layout(&self) -> Result<(), Error> {
        let voters = self.node.layout_group().voters;
        let question = Question::default();
        let mut answers: FuturesUnordered<_> =
            voters.iter().map(|voter| self.ask(*voter, &question)).collect();
        let mut epochs = Vec::new();
        while epochs.len() <= voters.len() / 2 {
            let Some(answer) = answers.next().await else {
                return Err(Error::unavailable(
                    "too few members answer to confirm the names and numbers of buckets; nothing was done: see `slipring status`",
                ));
            };
            epochs.extend(answer);
        }
        self.reach(epochs.into_iter().max().unwrap_or(0)).await
    }

    pub(crate) fn begin_clearing(self: Arc<Self>, bucket: BucketId) -> Clearing {
        *self.clearings.lock().entry(bucket).or_default() += 1;
        Clearing(self, bucket)
    }

    async fn attempt(&self, switch: Switch) -> Result<(), Failure> {
        // Clients must not pause for a member that is silent, or for a shard without a leader. A member that stays silent for a
        // whole request timeout notices its pause, and rejects the writes that have waited in its sockets.
        let members = self.responsive_members().await?;
        let layout = self.node.layout();
        let buckets = block_in_place(|| layout.switched_by(&switch))
            .map_err(|refused| Failure::Final(refused.into()))?;
        if buckets.is_empty() && matches!(switch, Switch::Labels(_)) {
            return Ok(());
        }
        let raised = self.raise(buckets, members, Duration::ZERO).await?;
        let committed = self.seal_and_commit(&raised, switch).await;
        if committed.is_err() {
            self.lift(raised.id, raised.patience).await;
        }
        // A member that does not answer now still knows the seal, so its clients wait for the commit.
        drop(self.ask_all(&raised.members, &Question { epoch: committed?, drained: BTreeSet::new() }).await);
        Ok(())
    }

    /// Pauses the clients of a conversion's source. The caller commits the fence, or lifts it.
    pub(crate) async fn raise_for_conversion(
        self: Arc<Self>,
        source: BucketId,
    ) -> Result<RaisedFence, Error> {
        let members = self.responsive_members().await?;
        // The driver limits the pause by itself, and must get through on slow disks without a longer request timeout.
        let raised = self.raise([source].into(), members, FIRST_STEP_PATIENCE).await;
        let raised = raised.map_err(|(Failure::Passing(error) | Failure::Final(error))| error)?;
        Ok(RaisedFence {
            id: raised.id,
            age: raised.proposed_at.elapsed(),
            seal: Box::pin(async move { self.seal(&raised).await }),
        })
    }

    async fn raise(
        &self,
        buckets: BTreeSet<BucketId>,
        members: BTreeSet<NodeId>,
        member_patience: Duration,
    ) -> Result<Raised, Failure> {
        let layout = self.node.layout();
        check_majorities(&layout, self.node.layout_group().voters, &buckets, &members)
            .map_err(Failure::Final)?;
        if layout.label_fences().running().is_some() {
            return Err(Error::unavailable("another change of names or numbers has not ended").into());
        }
        self.barrier(&buckets).await?;
        let id = u64::from_le_bytes(self.node.running.local.peering.own.entropy.bytes());
        let proposed_at = Instant::now();
        let raise = FenceChange::Raise(id, buckets.clone());
        match self.propose_and_insist(raise, FIRST_STEP_PATIENCE, member_patience).await {
            Ok(epoch) => {
                let patience = (proposed_at.elapsed() * STEP_PATIENCE_FACTOR)
                    .clamp(PROPOSAL_PATIENCE, FIRST_STEP_PATIENCE);
                Ok(Raised { id, epoch, buckets, members, proposed_at, patience, member_patience })
            }
            Err(error) => {
                self.lift(id, PROPOSAL_PATIENCE).await;
                Err(error.into())
            }
        }
    }

    async fn lift(&self, id: u64, patience: Duration) {
        // If this fails, the leader of the layout group lifts it.
        drop(self.propose(FenceChange::Lift(id), patience).await);
    }

    async fn seal(&self, raised: &Raised) -> Result<(), Error> {
        let Raised { id, ref buckets, ref members, patience, member_patience, .. } = *raised;
        // Safety needs only the seal. This step spares the requests in flight its rejection.
        self.insist(members, &Question { epoch: raised.epoch, drained: buckets.clone() }, member_patience)
            .await?;
        let epoch = self.propose_and_insist(FenceChange::Seal(id), patience, member_patience).await?;
        self.insist(members, &Question { epoch, drained: BTreeSet::new() }, member_patience).await?;
        // The replicas may have changed since the first check.
        check_majorities(&self.node.layout(), self.node.layout_group().voters, buckets, members)
    }

    /// Returns the epoch of the commit.
    async fn seal_and_commit(&self, raised: &Raised, mut switch: Switch) -> Result<u64, Failure> {
        let Raised { id, ref buckets, .. } = *raised;
        self.seal(raised).await?;
        let last_revision = self.barrier(buckets).await?;
        if let Switch::Rewind { revision, .. } = &mut switch {
            *revision = self.pass_revision(buckets, last_revision).await?;
        }
        let change = FenceChange::Commit { id, switch, at_ms: self.node.wall_ms() };
        let repeated = Proposal::Amendment(Amendment::Fence { change: change.clone(), author: None });
        // Once the fence has ended, the layout accepts only the repetition of a commit.
        let is_committed = |layout: &Layout| {
            layout.label_fences().running().is_none_or(|fence| fence.id != id)
                && block_in_place(|| layout.clone().apply_proposal(u64::MAX, &repeated)).is_ok()
        };
        match commit_patiently(&self.node, Edit::Fence(change), &is_committed).await {
            Ok(()) => Ok(self.node.layout().epoch()),
            Err(error) if error.kind == ErrorKind::OutcomeUnknown => Err(Failure::Final(error)),
            Err(error) => Err(Failure::Passing(error)),
        }
    }

    /// Lets the hidden shards continue above a revision, so that fencing tokens rise. Returns their least revision.
    async fn pass_revision(&self, buckets: &BTreeSet<BucketId>, last: u64) -> Result<u64, Error> {
        let layout = self.node.layout();
        let floors = buckets.iter().map(|bucket| layout.conversions().revision_floor(*bucket));
        let revision = floors.fold(last, u64::max) + 1;
        let mut shards = Vec::new();
        for bucket in buckets.iter().filter(|bucket| layout.is_hidden(**bucket)) {
            for shard in 0..self.node.shard_count(*bucket).unwrap_or(0) {
                shards.push(self.node.running.shards.backup(*bucket, shard)?);
            }
        }
        // One after the other, many slow shards would take so long that the fence would count as abandoned.
        let loads: Vec<_> = shards.iter().map(|shard| shard.load(Vec::new(), revision)).collect();
        try_join_all(loads).await?;
        Ok(revision)
    }

    /// Returns the highest revision.
    async fn barrier(&self, buckets: &BTreeSet<BucketId>) -> Result<u64, Error> {
        let barriers = buckets.iter().map(|bucket| self.node.running.shards.barrier(*bucket));
        let no_leader =
            |_| Error::unavailable("a shard of the buckets does not answer; see `slipring status`");
        join_all(barriers)
            .await
            .into_iter()
            .try_fold(0, |highest, revision| Ok(highest.max(revision.map_err(no_leader)?)))
    }

    /// Also adopts their latest layout.
    async fn responsive_members(&self) -> Result<BTreeSet<NodeId>, Error> {
        let layout = self.node.layout();
        let question = Question::default();
        let ask = async |member: &NodeId| Some((*member, self.ask(*member, &question).await.ok()?));
        let epochs: BTreeMap<NodeId, u64> =
            join_all(layout.nodes().keys().map(ask)).await.into_iter().flatten().collect();
        self.reach(epochs.values().copied().max().unwrap_or(0)).await?;
        Ok(epochs.into_keys().collect())
    }

    /// Repeats a question for some time, because a member works on it for only one request timeout.
    async fn insist(
        &self,
        members: &BTreeSet<NodeId>,
        question: &Question,
        time: Duration,
    ) -> Result<(), Error> {
        let deadline = Instant::now() + time;
        loop {
            match self.ask_all(members, question).await {
                Err(_) if Instant::now() < deadline => sleep(INSIST_INTERVAL).await,
                answered => return answered,
            }
        }
    }

    async fn ask_all(&self, members: &BTreeSet<NodeId>, question: &Question) -> Result<(), Error> {
        let answers = join_all(members.iter().map(|member| self.ask(*member, question))).await;
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }

    async fn ask(&self, member: NodeId, question: &Question) -> Result<u64, Error> {
        let data: Bytes = postcard::to_vec(question).expect("a question is plain data").into();
        // A hung disk must not keep this node from knowing its own layout.
        if member == self.node.id() {
            return self.answer_question(&data).await;
        }
        // It outlasts the wait of the member for its requests.
        let patience = self.request_timeout() * 5 / 4;
        let answer = Internals::of(&self.node)
            .ask_application((member, SERVICE), (Bytes::new(), data), patience)
            .await;
        let failed = |error| Error::unavailable(format!("node {}: {error}", member.short()));
        postcard::from_bytes(&answer.map_err(failed)?).map_err(|_| unreadable())
    }

    async fn answer_question(&self, question: &[u8]) -> Result<u64, Error> {
        let Question { epoch, drained } = postcard::from_bytes(question).map_err(|_| unreadable())?;
        self.reach(epoch).await?;
        if !drained.is_empty() && timeout(self.request_timeout(), self.drain(&drained)).await.is_err() {
            return Err(Error::unavailable("a long command uses the buckets"));
        }
        Ok(self.node.layout().epoch())
    }

    async fn drain(&self, buckets: &BTreeSet<BucketId>) {
        let running = &self.node.running;
        let is_busy = |bucket: &BucketId| {
            running.requests.has_in_flight(*bucket)
                || running.shards.has_in_flight(*bucket)
                || self.clearings.lock().contains_key(bucket)
        };
        let mut idle_checks = 0;
        while idle_checks < IDLE_CHECKS {
            sleep(IDLE_CHECK_INTERVAL).await;
            idle_checks = if buckets.iter().any(is_busy) { 0 } else { idle_checks + 1 };
        }
    }

    /// Returns the epoch of the step, once this node uses it.
    async fn propose(&self, change: FenceChange, patience: Duration) -> Result<u64, Error> {
        self.propose_and_insist(change, patience, Duration::ZERO).await
    }

    /// As [`Self::propose`], with `own_patience` for this node to use the step.
    async fn propose_and_insist(
        &self,
        change: FenceChange,
        patience: Duration,
        own_patience: Duration,
    ) -> Result<u64, Error> {
        let proposal = Proposal::Amendment(Amendment::Fence { change, author: None });
        let group = self.node.running.local.routing.group();
        let Applied::Changed { epoch } = group.submit(proposal, patience).await? else {
            return Err(unreadable());
        };
        let question = Question { epoch, drained: BTreeSet::new() };
        self.insist(&[self.node.id()].into(), &question, own_patience).await.map(|()| epoch)
    }

    async fn reach(&self, epoch: u64) -> Result<(), Error> {
        let has_reached = self.node.running.local.routing.at_least(epoch, self.request_timeout()).await;
        has_reached
            .then_some(())
            .ok_or_else(|| Error::unavailable(
"the node has an old layout; nothing was done: try again, and raise --request-timeout-ms if its disk is slow",
))
    }

    async fn lift_abandoned(self: Arc<Self>) {
        let routing = &self.node.running.local.routing;
        // Each driver of a conversion first lifts the fence of its predecessor, and limits the time of its own.
        let current = || {
            let layout = &routing.load().layout;
            layout.label_fences().running().filter(|_| layout.conversion_fence().is_none()).cloned()
        };
        let mut epochs = routing.epochs();
        while epochs.wait_for(|_| current().is_some()).await.is_ok() {
            let fence = current();
            let abandoned_at = Instant::now() + self.request_timeout() * ABANDONED_TIMEOUTS;
            while let Some(same) = fence.as_ref().filter(|_| current() == fence) {
                if Instant::now() >= abandoned_at
                    && routing.group().is_leader()
                    && self.propose(FenceChange::Lift(same.id), FIRST_STEP_PATIENCE).await.is_ok()
                {
                    tracing::warn!(
                        "lifted the fence of a swap, a renaming or a rewind whose node has not ended it"
                    );
                }
                coarse_sleep(SWEEP_INTERVAL).await;
            }
        }
        std::future::pending().await
    }

    fn request_timeout(&self) -> Duration {
        self.node.running.local.timeouts.request
    }
}

/// A fence that pauses clients.
struct Raised {
    id: u64,
    /// The first layout with the fence.
    epoch: u64,
    buckets: BTreeSet<BucketId>,
    /// The members that have answered before it was raised.
    members: BTreeSet<NodeId>,
    proposed_at: Instant,
    /// The time for each further step of the layout group.
    patience: Duration,
    /// The time for which a member that lags is asked again.
    member_patience: Duration,
}

/// The failure of one attempt.
enum Failure {
    /// It has changed nothing, and the next attempt may succeed.
    Passing(Error),
    Final(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Passing(error)
    }
}

/// Checks that the other members can neither elect a leader of a shard, nor confirm an old layout.
fn check_majorities(
    layout: &Layout,
    voters: Vec<NodeId>,
    buckets: &BTreeSet<BucketId>,
    members: &BTreeSet<NodeId>,
) -> Result<(), Error> {
    let has_majority = |all: BTreeSet<NodeId>| all.intersection(members).count() > all.len() / 2;
    let nodes = |replicas: &[Replica]| replicas.iter().map(|replica| replica.node).collect();
    let shards = layout.shards().filter(|(bucket, ..)| buckets.contains(bucket));
    let mut holders = shards.filter_map(|(bucket, number, _)| layout.shard_holders(bucket, number));
    if has_majority(voters.into_iter().collect())
        && holders
            .all(|holders| has_majority(nodes(&holders.replicas)) && has_majority(nodes(holders.target())))
    {
        return Ok(());
    }
    Err(Error::unavailable(
        "too few members answer to pause the buckets; nothing was changed: see `slipring status`",
    ))
}

fn unreadable() -> Error {
    Error::unavailable("a message about a fence cannot be read; upgrade the older node")
}

impl Drop for Clearing {
    fn drop(&mut self) {
        let mut clearings = self.0.clearings.lock();
        if let Some(count) = clearings.remove(&self.1).filter(|count| *count > 1) {
            clearings.insert(self.1, count - 1);
        }
    }
}

impl Application for Fencer {
    fn service(&self) -> &'static str {
        SERVICE
    }

    fn redis(self: Arc<Self>, _: &str, _: &[Bytes]) -> BoxFuture<'static, Result<RedisReply, Error>> {
        Box::pin(async { Err(Error::new(ErrorKind::Invalid, "a fence has no Redis commands")) })
    }

    fn answer(self: Arc<Self>, _: Bytes, data: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        Box::pin(async move {
            let epoch = self.answer_question(&data).await?;
            Ok(postcard::to_vec(&epoch).expect("a number is plain data").into())
        })
    }
}
