//! The driver of a conversion, on the leader of the layout group: copy, catch up, fence, switch.
//!
//! Invariant: the last collection of dirty records begins after every member has sealed the source, and every shard has applied
//! the writes from before its seal.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use slipring_model::bucket::EngineKind;
use slipring_model::{Backoff, BucketId, Bug, Error, ErrorKind, SLOT_COUNT};
use slipring_requests::check_handed_off;
use slipring_ring::{Amendment, Applied, Conversion, ConversionChange, Proposal};
use slipring_tasks::{Boxed, warn_limited};
use tokio::time::{Instant, sleep, timeout_at};

use super::buckets::Buckets;
use super::copier::Copier;
use super::member::{Converter, outdated, too_slow};
use super::message::{ConversionProgress, Task};
use super::translate::Translation;

/// The time from the proposal of a fence to that of its end. The layout group needs the rest of a second.
const FENCE_TIME: Duration = Duration::from_millis(750);
/// A fence follows a round that was so short, or had so few records.
const SHORT_ROUND: Duration = Duration::from_millis(150);
const FEW_RECORDS: usize = 256;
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

/// Drives each conversion while this node leads the layout group, until the node stops.
pub fn drive_conversions(converter: Arc<Converter>, check: SwitchCheck) -> Boxed<'static, ()> {
    Boxed::new(async move {
        let routing = &converter.local.routing;
        let mut epochs = routing.epochs();
        loop {
            let target = routing.load().layout.conversions().running().map(|running| running.target);
            match target {
                Some(target) if routing.group().is_leader() => {
                    Driver::new(&converter, &check, target).run().await
                }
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
            .filter(|_| routing.group().is_leader())
    }

    async fn run(mut self) {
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
            self.progress.problem = Some(error.to_string());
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
        let copier = match copier {
            Some(copier) => {
                let conversion = &mut copier.buckets.conversion;
                conversion.attempt = self.propose(ConversionChange::Retry(conversion.run)).await?;
                copier
            }
            None if layout.is_moving() => {
                return Err(Error::unavailable("partitions are moving; it goes on afterwards"));
            }
            None => copier.insert(self.begin_run().await?),
        };
        // After these two steps, each write of an earlier attempt is either visible or rejected.
        copier.collect().await?;
        self.converter.shards.barrier(self.target).await?;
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
        let spec = |bucket| view.bucket(bucket).map(|known| known.bucket.spec.clone()).ok_or_else(outdated);
        let from = spec(conversion.source)?;
        let rules = self.converter.requests.rules(from.service())?;
        let translation = Translation { from, to: spec(conversion.target)?, rules };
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
        // The reason for a lifted fence stays on show until the next one.
        let mut problem = self.progress.problem.take().filter(|_| was_compared && began < self.next_fence_at);
        if has_overflowed {
            problem = Some(
                "clients write faster than the conversion copies; it ends once they slow down".to_owned(),
            );
        }
        let percent = 100 - (100 * copier.dirty_slots()).div_ceil(SLOT_COUNT.into()) as u8;
        self.progress =
            ConversionProgress { percent, keys: copier.compared_keys, backlog: backlog as u64, problem };
        self.publish();
        if !was_compared || took > SHORT_ROUND && backlog > FEW_RECORDS {
            return Ok(());
        }
        if began < self.next_fence_at {
            sleep(REST).await;
            return Ok(());
        }
        self.switch(copier).await
    }

    async fn switch(&mut self, copier: &mut Copier<'_>) -> Result<(), Error> {
        let local = &self.converter.local;
        let Conversion { source, attempt, .. } = copier.buckets.conversion;
        self.next_fence_at = Instant::now() + FENCE_DELAYS.0;
        (self.check)(source).await?;
        check_handed_off(local, &local.view(), source).await?;
        let began = Instant::now();
        self.next_fence_at = began + self.fences.next_delay();
        let mut last_copy = pin!(async {
            if Bug::SwitchWithoutFence.is_planted() {
                self.make_durable(copier).await?;
                return self.propose(ConversionChange::Fence(attempt)).await;
            }
            let fence = self.propose(ConversionChange::Fence(attempt)).await?;
            self.copy_rest(copier, fence, began).await.map(|()| fence)
        });
        let Ok(fence) = timeout_at(began + FENCE_TIME, &mut last_copy).await else {
            // The copy goes on while clients write again, so that the next fence has less to do.
            let (lifted, copied) = futures::join!(self.propose(ConversionChange::Lift(attempt)), last_copy);
            return copied.and(lifted).and(Err(too_slow()));
        };
        self.propose(ConversionChange::Switch { fence: fence?, at_ms: local.peering.time.agreed_ms() })
            .await?;
        tracing::info!(
            bucket = self.target.0,
            pause_ms = began.elapsed().as_millis() as u64,
            "a bucket is converted"
        );
        Ok(())
    }

    async fn copy_rest(&self, copier: &mut Copier<'_>, fence: u64, began: Instant) -> Result<(), Error> {
        let Converter { local, shards, .. } = self.converter;
        let source = copier.buckets.conversion.source;
        // Safety needs only the seal. These steps spare the requests in flight its rejection, and keep the sealed time short.
        copier.buckets.ask_all::<()>(Task::Drain).await?;
        for _ in 0..DRAIN_ROUNDS_MAX {
            copier.collect().await?;
            copier.copy_dirty().await?;
            if began.elapsed() > SHORT_ROUND {
                break;
            }
        }
        copier.buckets.ask_all::<()>(Task::Seal(fence)).await?;
        let view = local.view();
        check_handed_off(local, &view, source).await?;
        if shards.barrier(source).await? >= view.layout.conversions().revision_floor(self.target) {
            let message = "the revisions of the bucket have overtaken those of its copy; convert again";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        copier.collect().await?;
        while copier.dirty_names() > 0 || copier.dirty_slots() > 0 {
            if copier.dirty_slots() > 0 || began.elapsed() > FENCE_TIME {
                return Err(too_slow());
            }
            copier.copy_dirty().await?;
        }
        self.make_durable(copier).await
    }

    /// The switch deletes the source, so a loss of power must not take the last writes from the target.
    async fn make_durable(&self, copier: &Copier<'_>) -> Result<(), Error> {
        let spec = &copier.translation.to;
        if spec.is_strong() {
            self.converter.shards.barrier(self.target).await?;
        } else if spec.engine() == EngineKind::Disk {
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
        let local = &self.converter.local;
        match local.routing.submit(Proposal::Amendment(Amendment::Convert { change, author: None })).await? {
            Applied::Changed { epoch } if local.routing.at_least(epoch, local.timeouts.request).await => {
                Ok(epoch)
            }
            _ => Err(outdated()),
        }
    }

    fn publish(&self) {
        *self.converter.progress.lock() = Some((self.target, self.progress.clone()));
    }
}
