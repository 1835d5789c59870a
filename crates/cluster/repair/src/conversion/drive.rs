//! The driver of a conversion, usually on the leader of the layout group: copy, catch up, fence, switch.
//!
//! Invariant: the last collection of dirty records begins after every member has sealed the source, and every shard has applied
//! the writes from before its seal.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use slipring_layout_group::ProposeError;
use slipring_model::bucket::EngineKind;
use slipring_model::{Backoff, BucketId, Error, ErrorKind, SLOT_COUNT, planted};
use slipring_replica::PAUSE_MAX;
use slipring_requests::check_handed_off;
use slipring_ring::{Amendment, Applied, Conversion, ConversionChange, Proposal};
use slipring_tasks::{Boxed, warn_limited};
use tokio::time::{Instant, sleep, timeout_at};

use super::buckets::Buckets;
use super::copier::Copier;
use super::delays::Delays;
use super::member::{Converter, behind, outdated};
use super::message::{ConversionProgress, Task};
use super::translate::Translation;

/// A fence follows a round that was short, or had so few records.
const FEW_RECORDS: usize = 256;
/// After so many other rounds in a row, the writers are too fast, or the cluster is slower than assumed.
const LONG_ROUNDS_MAX: u32 = 4;
/// If a change of the layout takes longer, not even the first fence assumes a fast cluster.
const SLOW_LAYOUT_CHANGE: Duration = Duration::from_millis(500);
/// The time for a change of the layout. It takes many syncs in a row, so slow disks exceed the usual patience.
const LAYOUT_PATIENCE: Duration = Duration::from_secs(30);
/// The rounds before the seal, in which the last requests end.
const DRAIN_ROUNDS_MAX: usize = 2;
/// The least time for the comparison between two rounds.
const COMPARE_TIME: Duration = Duration::from_millis(200);
/// The rest of a node that has nothing to do for a conversion.
const REST: Duration = Duration::from_millis(50);
/// The least and the most delay after a failure, and between two fences.
const RETRY_DELAYS: (Duration, Duration) = (REST, Duration::from_secs(2));
const FENCE_DELAYS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));

/// Checks that the applications of the node let a bucket get another id.
pub type SwitchCheck = Box<dyn Fn(BucketId) -> BoxFuture<'static, Result<(), Error>> + Send + Sync>;

/// Drives each conversion while this node is its driver, until the node stops.
pub fn drive_conversions(converter: Arc<Converter>, check: SwitchCheck) -> Boxed<'static, ()> {
    Boxed::new(async move {
        let routing = &converter.local.routing;
        let mut epochs = routing.epochs();
        loop {
            let target = routing.load().layout.conversions().running().map(|running| running.target);
            match target {
                Some(target) if converter.drives() => Driver::new(&converter, &check, target).run().await,
                Some(_) => sleep(REST).await,
                None if epochs.changed().await.is_err() => return,
                None => {}
            }
        }
    })
}

struct Driver<'c> {
    converter: &'c Converter,
    check: &'c SwitchCheck,
    target: BucketId,
    progress: ConversionProgress,
    retries: Backoff,
    fences: Backoff,
    next_fence_at: Instant,
    /// The time in which the proposal of this attempt has reached every member.
    layout_change: Duration,
    /// Each attempt assumes a fast cluster until it has a reason to measure.
    delays: Delays,
    /// The rounds in a row that were too long for a fence to follow.
    long_rounds: u32,
    /// The reason why the last switch has failed. It stays on show until another error replaces it.
    failed_switch: Option<String>,
}

impl<'c> Driver<'c> {
    fn new(converter: &'c Converter, check: &'c SwitchCheck, target: BucketId) -> Self {
        Self {
            converter,
            check,
            target,
            progress: ConversionProgress::default(),
            retries: Backoff::new(RETRY_DELAYS.0, RETRY_DELAYS.1),
            fences: Backoff::new(FENCE_DELAYS.0, FENCE_DELAYS.1),
            next_fence_at: Instant::now(),
            layout_change: Duration::ZERO,
            delays: Delays::default(),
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
        self.layout_change = began.elapsed();
        self.barrier(self.target).await?;
        self.delays = Delays::default();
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
        let is_long = took > self.delays.short_round() && backlog > FEW_RECORDS;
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
        if self.long_rounds == LONG_ROUNDS_MAX {
            self.measure_delays(&copier.buckets).await?;
        }
        if !was_compared || is_long {
            return Ok(());
        }
        if began < self.next_fence_at {
            sleep(REST).await;
            return Ok(());
        }
        if !self.delays.are_measured && self.may_be_slow() {
            // The changes of this time need another round before the fence.
            return self.measure_delays(&copier.buckets).await;
        }
        self.switch(copier).await.inspect_err(|error| self.failed_switch = Some(error.to_string()))
    }

    fn may_be_slow(&self) -> bool {
        self.layout_change > SLOW_LAYOUT_CHANGE || self.current().is_some_and(|running| running.fences > 0)
    }

    /// Also lets the members pause for as long as these delays need.
    async fn measure_delays(&mut self, buckets: &Buckets<'_>) -> Result<(), Error> {
        let delays = Delays::measure(buckets, self.layout_change).await?;
        buckets.ask_all::<()>(Task::SetPause(PAUSE_MAX.max(delays.fence_steps()))).await?;
        self.delays = delays;
        Ok(())
    }

    async fn switch(&mut self, copier: &mut Copier<'_>) -> Result<(), Error> {
        let local = &self.converter.local;
        let source = copier.buckets.conversion.source;
        self.next_fence_at = Instant::now() + FENCE_DELAYS.0;
        (self.check)(source).await?;
        check_handed_off(local, &local.view(), source).await?;
        let began = Instant::now();
        self.next_fence_at = began + self.fences.next_delay() + self.delays.fence_steps();
        let fence = self.copy_under_fence(copier).await?;
        self.propose(ConversionChange::Switch { fence, at_ms: local.peering.time.agreed_ms() }).await?;
        tracing::info!(
            bucket = self.target.0,
            pause_ms = began.elapsed().as_millis() as u64,
            "a bucket is converted"
        );
        Ok(())
    }

    /// Raises a fence, and makes the buckets equal in time. Returns the fence.
    async fn copy_under_fence(&self, copier: &mut Copier<'_>) -> Result<u64, Error> {
        let attempt = copier.buckets.conversion.attempt;
        // Planted bug: a conversion switches after a copy during which clients have still written.
        if planted("SwitchWithoutFence") {
            self.make_durable(copier).await?;
            return self.propose(ConversionChange::Fence(attempt)).await;
        }
        let began = Instant::now();
        let fence = self.propose(ConversionChange::Fence(attempt)).await?;
        let deadline = Instant::now() + self.delays.last_copy(began.elapsed());
        let mut last_copy = pin!(self.copy_rest(copier, fence, began..deadline));
        let Ok(copied) = timeout_at(deadline, &mut last_copy).await else {
            // The copy goes on while clients write again, so that the next fence has less to do.
            let (lifted, copied) = futures::join!(self.propose(ConversionChange::Lift(attempt)), last_copy);
            return copied.and(lifted).and(Err(self.too_slow()));
        };
        copied.map(|()| fence)
    }

    /// `time` lasts from the proposal of the fence to its deadline.
    async fn copy_rest(
        &self,
        copier: &mut Copier<'_>,
        fence: u64,
        time: Range<Instant>,
    ) -> Result<(), Error> {
        let local = &self.converter.local;
        let source = copier.buckets.conversion.source;
        // Safety needs only the seal. These steps spare the requests in flight its rejection, and keep the sealed time short.
        copier.buckets.ask_all::<()>(Task::Drain).await?;
        for _ in 0..DRAIN_ROUNDS_MAX {
            copier.collect().await?;
            copier.copy_dirty().await?;
            if time.start.elapsed() > self.delays.short_round() {
                break;
            }
        }
        // If a member has failed instead, the next attempt names it.
        copier.buckets.ask_all::<()>(Task::Seal(fence)).await.map_err(|_| self.too_slow())?;
        let view = local.view();
        check_handed_off(local, &view, source).await?;
        if self.barrier(source).await? >= view.layout.conversions().revision_floor(self.target) {
            let message = "the revisions of the bucket have overtaken those of its copy; convert again";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        copier.collect().await?;
        while copier.dirty_names() > 0 || copier.dirty_slots() > 0 {
            if copier.dirty_slots() > 0 || Instant::now() > time.end {
                return Err(self.too_slow());
            }
            copier.copy_dirty().await?;
        }
        self.make_durable(copier).await
    }

    fn too_slow(&self) -> Error {
        Error::unavailable(if self.delays.are_measured {
            "the last copy did not fit into the pause; it is tried again: if this lasts, pause the busiest writers, and those \
             of the largest collections"
        } else {
            "the last copy did not fit into the pause; it is tried again, with more time if the disks or the network are slow"
        })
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

    async fn lift(&self) -> Result<(), Error> {
        if let Some(running) = self.current().filter(|running| running.fence.is_some()) {
            self.propose(ConversionChange::Lift(running.attempt)).await?;
        }
        Ok(())
    }

    /// Returns the epoch of a change, once this node uses it.
    async fn propose(&self, change: ConversionChange) -> Result<u64, Error> {
        let routing = &self.converter.local.routing;
        let proposal = Proposal::Amendment(Amendment::Convert { change, author: None });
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
