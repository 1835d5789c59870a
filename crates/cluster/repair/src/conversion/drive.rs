//! The driver of a conversion, usually on the leader of the layout group: copy, catch up, fence, switch.
//!
//! Invariant: the last collection of dirty records begins after every member has sealed the source, and every shard has applied
//! the writes from before its seal.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use slipring_layout_group::ProposeError;
use slipring_model::bucket::EngineKind;
use slipring_model::{Backoff, BucketId, Error, ErrorKind, SLOT_COUNT, planted};
use slipring_requests::check_handed_off;
use slipring_ring::{Amendment, Applied, Conversion, ConversionChange, FenceChange, Proposal, Switch};
use slipring_tasks::{Boxed, warn_limited};
use tokio::time::{Instant, sleep, timeout_at};

use super::buckets::Buckets;
use super::copier::Copier;
use super::member::{Converter, behind, outdated};
use super::message::{ConversionProgress, Task};
use super::translate::Translation;

/// A fence follows a round that was short, or had this few records.
const FEW_RECORDS: usize = 256;
/// After more than this many long rounds in a row, the writers are too fast, or the cluster is slower than assumed.
const LONG_ROUNDS_MAX: u32 = 4;
/// On fast disks and networks, a round of this length is short.
const SHORT_ROUND: Duration = Duration::from_millis(150);
/// On fast disks and networks, the time from the proposal of a fence to that of its end. The layout group needs the rest of a second.
const FENCE_TIME: Duration = Duration::from_millis(750);
/// In a slow cluster, a round and a fence may take as long as this many changes of the layout. Those consist of the same syncs and
/// round trips, but copy nothing, so busy writers cannot prolong their own pause.
const ROUND_LAYOUT_CHANGES: u32 = 2;
const FENCE_LAYOUT_CHANGES: u32 = 8;
/// The data may be on a slower disk than the layout. So a change of the layout counts as at least this many syncs of the data.
const LAYOUT_CHANGE_SYNCS: u32 = 3;
/// The fastest of this many syncs counts, because a busy moment says little about a disk.
const SYNC_SAMPLES: usize = 3;
const FENCE_TIME_MAX: Duration = Duration::from_secs(60);
/// If a change of the layout takes longer, not even the first fence assumes a fast cluster.
const SLOW_LAYOUT_CHANGE: Duration = Duration::from_millis(500);
/// The time for a change of the layout. It takes many syncs in a row, so slow disks exceed the usual patience.
const LAYOUT_PATIENCE: Duration = Duration::from_secs(30);
/// The least time for the comparison between two rounds.
const COMPARE_TIME: Duration = Duration::from_millis(200);
/// The rest of a node that has nothing to do for a conversion.
const REST: Duration = Duration::from_millis(50);
/// The least and the most delay after a failure, and between two fences.
const RETRY_DELAYS: (Duration, Duration) = (REST, Duration::from_secs(2));
const FENCE_DELAYS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));

/// Raises the node's fence around a bucket, if its applications let that bucket get another id.
pub type RaiseFence = Box<dyn Fn(BucketId) -> BoxFuture<'static, Result<RaisedFence, Error>> + Send + Sync>;

/// A fence that pauses the clients of a bucket.
pub struct RaisedFence {
    /// Its id in the layout.
    pub id: u64,
    /// The time for which clients have paused so far.
    pub age: Duration,
    /// Waits for the requests in flight, and seals the fence.
    pub seal: BoxFuture<'static, Result<(), Error>>,
}

/// Drives each conversion while this node is its driver, until the node stops.
pub fn drive_conversions(converter: Arc<Converter>, raise: RaiseFence) -> Boxed<'static, ()> {
    Boxed::new(async move {
        let routing = &converter.local.routing;
        let mut epochs = routing.epochs();
        loop {
            let target = routing.load().layout.conversions().running().map(|running| running.target);
            match target {
                Some(target) if converter.drives() => Driver::new(&converter, &raise, target).run().await,
                Some(_) => sleep(REST).await,
                None if epochs.changed().await.is_err() => return,
                None => {}
            }
        }
    })
}

struct Driver<'c> {
    converter: &'c Converter,
    raise: &'c RaiseFence,
    target: BucketId,
    progress: ConversionProgress,
    retries: Backoff,
    fences: Backoff,
    next_fence_at: Instant,
    /// The time in which the proposal of this attempt has reached every member.
    layout_change: Duration,
    /// The rounds in a row that were too long for a fence to follow.
    long_rounds: u32,
    /// The reason why the last switch has failed. It stays on show until another error replaces it.
    failed_switch: Option<String>,
}

impl<'c> Driver<'c> {
    fn new(converter: &'c Converter, raise: &'c RaiseFence, target: BucketId) -> Self {
        Self {
            converter,
            raise,
            target,
            progress: ConversionProgress::default(),
            retries: Backoff::new(RETRY_DELAYS.0, RETRY_DELAYS.1),
            fences: Backoff::new(FENCE_DELAYS.0, FENCE_DELAYS.1),
            next_fence_at: Instant::now(),
            layout_change: Duration::ZERO,
            long_rounds: 0,
            failed_switch: None,
        }
    }

    /// The conversion, while this node must drive it.
    fn current(&self) -> Option<Conversion> {
        let routing = &self.converter.local.routing;
        routing
            .load()
            .layout
            .conversions()
            .of_target(self.target)
            .copied()
            .filter(|_| self.converter.drives())
    }

    async fn run(mut self) {
        // An earlier term of this node may have left its progress.
        self.publish();
        let mut copier = None;
        while let Err(error) = self.attempt(&mut copier).await {
            if self.current().is_none() {
                return;
            }
            if error.kind == ErrorKind::Invalid {
                tracing::warn!(%error, "the conversion of a bucket has failed; the bucket stays as it was");
                if self.propose(ConversionChange::Fail(self.target, error.to_string())).await.is_ok() {
                    return;
                }
            }
            warn_limited!(%error, "the conversion of a bucket waits");
            let problem = error.to_string();
            self.failed_switch.take_if(|reason| *reason != problem);
            self.progress.problem = Some(problem);
            self.publish();
            // Clients must not wait through the delay.
            if self.lift().await.is_ok() {
                sleep(self.retries.next_delay()).await;
            } else {
                sleep(REST).await;
            }
        }
    }

    /// Returns `Ok` once this node has nothing left to drive.
    async fn attempt(&mut self, copier: &mut Option<Copier<'c>>) -> Result<(), Error> {
        self.lift().await?;
        self.converter.probe_members().await?;
        let layout = Arc::clone(&self.converter.local.view().layout);
        copier.take_if(|copier| !layout.is_valid_run(copier.buckets.conversion.run));
        let began = Instant::now();
        let copier = match copier {
            Some(copier) => {
                let conversion = &mut copier.buckets.conversion;
                conversion.attempt = self.propose(ConversionChange::Retry(conversion.run)).await?;
                copier
            }
            None if layout.is_moving() => {
                return Err(Error::unavailable(
                    "partitions are moving; it goes on afterwards: see `slipring status`",
                ));
            }
            None => copier.insert(self.begin_run().await?),
        };
        // After these two steps, each write of an earlier attempt is either visible or rejected.
        copier.collect().await?;
        self.layout_change = began.elapsed().max(sync_time(&copier.buckets).await? * LAYOUT_CHANGE_SYNCS);
        self.barrier(self.target).await?;
        self.long_rounds = 0;
        while self.current().is_some() {
            // The proposal of a fence may take effect after its timeout.
            self.lift().await?;
            self.round(copier).await?;
            self.retries.reset();
        }
        Ok(())
    }

    async fn begin_run(&self) -> Result<Copier<'c>, Error> {
        let run = self.propose(ConversionChange::Run(self.target)).await?;
        let conversion = self.current().filter(|running| running.run == run).ok_or_else(outdated)?;
        let view = self.converter.local.view();
        let policy =
            |bucket| view.bucket(bucket).map(|known| known.bucket.policy.clone()).ok_or_else(outdated);
        let from = policy(conversion.source)?;
        let rules = self.converter.requests.rules(&from.service)?;
        let translation = Translation { from, to: policy(conversion.target)?, rules };
        Ok(Copier::new(Buckets { converter: self.converter, conversion }, translation))
    }

    async fn round(&mut self, copier: &mut Copier<'_>) -> Result<(), Error> {
        let began = Instant::now();
        let slots_before = copier.dirty_slots();
        copier.collect().await?;
        let has_overflowed = copier.dirty_slots() > slots_before;
        let backlog = copier.dirty_names();
        copier.copy_dirty().await?;
        let took = began.elapsed();
        let was_compared = copier.dirty_slots() == 0;
        copier.compare_until(Instant::now() + COMPARE_TIME.max(took / 4)).await?;
        let is_long =
            took > SHORT_ROUND.max(self.layout_change * ROUND_LAYOUT_CHANGES) && backlog > FEW_RECORDS;
        self.long_rounds = if was_compared && is_long { self.long_rounds.saturating_add(1) } else { 0 };
        let problem = if has_overflowed || self.long_rounds > LONG_ROUNDS_MAX {
            let message = "clients write faster than the conversion catches up; it ends once they slow down: pause the \
                           busiest writers";
            Some(message.to_owned())
        } else {
            self.failed_switch.clone().filter(|_| was_compared)
        };
        let percent = 100 - (100 * copier.dirty_slots()).div_ceil(SLOT_COUNT.into()) as u8;
        self.progress =
            ConversionProgress { percent, keys: copier.compared_keys, backlog: backlog as u64, problem };
        self.publish();
        if !was_compared || is_long {
            return Ok(());
        }
        if began < self.next_fence_at {
            sleep(REST).await;
            return Ok(());
        }
        self.switch(copier).await.inspect_err(|error| self.failed_switch = Some(error.to_string()))
    }

    /// The time that the steps of a fence may need, even with little to copy. The first fence assumes a fast cluster if it can.
    fn fence_steps(&self) -> Duration {
        let has_failed = self.failed_switch.is_some();
        if has_failed || self.layout_change > SLOW_LAYOUT_CHANGE {
            (self.layout_change * FENCE_LAYOUT_CHANGES).min(FENCE_TIME_MAX)
        } else {
            Duration::ZERO
        }
    }

    async fn switch(&mut self, copier: &mut Copier<'_>) -> Result<(), Error> {
        let local = &self.converter.local;
        let Conversion { source, attempt, .. } = copier.buckets.conversion;
        self.next_fence_at = Instant::now() + FENCE_DELAYS.0;
        check_handed_off(local, &local.view(), source).await?;
        let RaisedFence { id, age, seal } = (self.raise)(source).await?;
        let raised_at = Instant::now();
        self.next_fence_at = raised_at + self.fences.next_delay() + self.fence_steps();
        let deadline = raised_at + FENCE_TIME.saturating_sub(age).max(FENCE_TIME / 2).max(self.fence_steps());
        let fences = self.current().map_or(0, |running| running.fences);

        let mut last_copy = pin!(self.copy_rest(copier, seal, deadline));
        let Ok(copied) = timeout_at(deadline, &mut last_copy).await else {
            // The copy goes on while clients write again, so that the next fence has less to do.
            let (lifted, _) = futures::join!(self.change_fence(FenceChange::Lift(id)), last_copy);
            return lifted.and(Err(too_slow()));
        };
        if let Err(error) = copied {
            // After a cancellation, the layout no longer tells that this fence is a conversion's.
            drop(self.change_fence(FenceChange::Lift(id)).await);
            return Err(error);
        }
        let switch = Switch::Conversion { attempt, fences };
        self.change_fence(FenceChange::Commit { id, switch, at_ms: local.peering.time.agreed_ms() }).await?;
        let pause_ms = (age + raised_at.elapsed()).as_millis() as u64;
        tracing::info!(bucket = self.target.0, pause_ms, "a bucket is converted");
        Ok(())
    }

    /// Seals the source, and makes the buckets equal.
    async fn copy_rest(
        &self,
        copier: &mut Copier<'_>,
        seal: BoxFuture<'static, Result<(), Error>>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let local = &self.converter.local;
        let source = copier.buckets.conversion.source;
        seal.await?;
        // Planted bug: a conversion switches after a copy during which clients have still written.
        if planted("SwitchWithoutFence") {
            return self.make_durable(copier).await;
        }
        // A fence passes over a silent member. This step needs all, and each answers only once it knows the seal.
        copier.collect().await?;
        let view = local.view();
        check_handed_off(local, &view, source).await?;
        if self.barrier(source).await? >= view.layout.conversions().revision_floor(self.target) {
            let message = "the revisions of the bucket have overtaken those of its copy; convert again";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        copier.collect().await?;
        while copier.dirty_names() > 0 || copier.dirty_slots() > 0 {
            if copier.dirty_slots() > 0 || Instant::now() > deadline {
                return Err(too_slow());
            }
            copier.copy_dirty().await?;
        }
        self.make_durable(copier).await
    }

    /// Returns the highest revision.
    async fn barrier(&self, bucket: BucketId) -> Result<u64, Error> {
        self.converter.shards.barrier(bucket).await.map_err(|error| {
            let advice = "see `slipring status`, and raise --request-timeout-ms if its disks are slow";
            Error::new(error.kind, format!("a shard does not confirm its writes ({error}); {advice}"))
        })
    }

    /// The switch deletes the source, so a loss of power must not take the last writes from the target.
    async fn make_durable(&self, copier: &Copier<'_>) -> Result<(), Error> {
        let policy = &copier.translation.to;
        if policy.is_strong() {
            self.barrier(self.target).await?;
        } else if policy.engine == EngineKind::Disk {
            copier.buckets.ask_all::<()>(Task::Sync).await?;
        }
        Ok(())
    }

    /// Lifts any fence of the conversion, also that of an earlier driver.
    async fn lift(&self) -> Result<(), Error> {
        let fence = self.converter.local.view().layout.conversion_fence().map(|fence| fence.id);
        if let Some(id) = fence.filter(|_| self.current().is_some()) {
            self.change_fence(FenceChange::Lift(id)).await?;
        }
        Ok(())
    }

    async fn change_fence(&self, change: FenceChange) -> Result<u64, Error> {
        self.amend(Amendment::Fence { change, author: None }).await
    }

    async fn propose(&self, change: ConversionChange) -> Result<u64, Error> {
        self.amend(Amendment::Convert { change, author: None }).await
    }

    /// Returns the epoch of a change, once this node uses it.
    async fn amend(&self, amendment: Amendment) -> Result<u64, Error> {
        let routing = &self.converter.local.routing;
        let proposal = Proposal::Amendment(amendment);
        match routing.group().submit(proposal, LAYOUT_PATIENCE).await {
            Ok(Applied::Changed { epoch }) => {
                routing.at_least(epoch, LAYOUT_PATIENCE).await.then_some(epoch).ok_or_else(behind)
            }
            Ok(_) | Err(ProposeError::Refused(_)) => Err(outdated()),
            Err(ProposeError::Unavailable(_) | ProposeError::Unknown(_)) => Err(Error::unavailable(
                "the layout group confirms no change; see `slipring status`, and check its voters and their disks",
            )),
        }
    }

    fn publish(&self) {
        *self.converter.progress.lock() = Some((self.target, self.progress.clone()));
    }
}

/// The time in which all members sync their data.
async fn sync_time(buckets: &Buckets<'_>) -> Result<Duration, Error> {
    let mut fastest = Duration::MAX;
    for _ in 0..SYNC_SAMPLES {
        let began = Instant::now();
        buckets.ask_all::<()>(Task::Sync).await?;
        fastest = fastest.min(began.elapsed());
    }
    Ok(fastest)
}

fn too_slow() -> Error {
    Error::unavailable(
        "the last copy did not fit into the pause; it is tried again: if this lasts, pause the busiest writers, and those of the \
         largest collections",
    )
}
