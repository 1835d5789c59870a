//! The timer of one lead: it searches the shard for keys with work, and visits each when it is due.
//!
//! It works only while its bucket is the service's own and is complete. So a restore finishes before an alarm runs, and a copy
//! under another name repeats no effect of its original.

use std::future::pending;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use slipring_model::{BucketId, Error, Position, record_name};
use slipring_requests::ShardLeaders;
use slipring_ring::Layout;
use slipring_service::envelope::waking::Collected;
use slipring_tasks::{block_in_place, warn_limited};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::AlarmService;
use super::schedule::{SharedSchedule, Visited};
use super::visit::{Metrics, Visit};
use crate::node::Node;

/// The most visits that are under way in one bucket, and the least that each shard may have.
const VISITS_MAX: usize = 1024;
const SHARD_VISITS_MIN: usize = 64;
/// A timer with alarms reads the clock at least at this interval, because the clock may step.
const SLEEP_MS_MAX: u64 = 1_000;
/// The time after which a failed search or change of the layout is repeated.
const RETRY: Duration = Duration::from_secs(1);
/// The delay for a key whose visit has failed. It grows while all visits fail, as on a full disk.
const VISIT_DELAY_MS_MIN: u64 = 100;
const VISIT_DELAY_MS_MAX: u64 = 10_000;

pub(super) struct Timer {
    pub(super) service: &'static dyn AlarmService,
    pub(super) bucket: BucketId,
    pub(super) range: RangeInclusive<Position>,
    /// The number of shards of the bucket.
    pub(super) shards: u8,
    pub(super) schedule: Arc<SharedSchedule>,
}

impl Timer {
    /// Returns when the lead ends.
    pub(super) async fn run(self, node: &Node, metrics: &Metrics) {
        let may_search = Notify::new();
        let work = async {
            tokio::join!(
                biased;
                self.visit_due(node, metrics, &may_search),
                self.search_when_asked(node, &may_search),
            )
        };
        tokio::select! {
            biased;
            () = self.schedule.ended.notified() => {}
            _ = work => {}
        }
    }

    fn is_enabled(&self, layout: &Layout) -> bool {
        let own = self.service.own_bucket().and_then(|name| layout.bucket_named(name));
        own.is_some_and(|(own, _)| own == self.bucket) && !layout.is_being_filled(self.bucket)
    }

    fn now_ms(&self, node: &Node) -> u64 {
        node.running.shards.time_ms(self.bucket, *self.range.start())
    }

    async fn visit_due(&self, node: &Node, metrics: &Metrics, may_search: &Notify) {
        let visits_max = (VISITS_MAX / usize::from(self.shards)).max(SHARD_VISITS_MIN);
        let mut visits = FuturesUnordered::new();
        let mut epochs = node.running.local.routing.epochs();
        let mut failing_since_ms = None;
        let mut was_enabled = false;
        loop {
            let is_enabled = self.is_enabled(&node.layout());
            if is_enabled && !was_enabled {
                may_search.notify_one();
            }
            was_enabled = is_enabled;
            let mut sleep_ms = None;
            if is_enabled {
                let now_ms = self.now_ms(node);
                let mut schedule = self.schedule.state.lock();
                while visits.len() < visits_max
                    && let Some(name) = schedule.begin_visit(now_ms)
                {
                    visits.push(self.visit(node, metrics, name));
                }
                if schedule.take_need_for_search(now_ms) {
                    may_search.notify_one();
                }
                let due_ms = schedule.next_due_ms();
                if visits.len() < visits_max && due_ms < u64::MAX {
                    sleep_ms = Some(due_ms.saturating_sub(now_ms).clamp(1, SLEEP_MS_MAX));
                }
            }
            let due = async {
                match sleep_ms {
                    Some(sleep_ms) => sleep(Duration::from_millis(sleep_ms)).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                Some((name, result)) = visits.next() => {
                    let visited = self.judge(node, result, &mut failing_since_ms);
                    self.schedule.state.lock().end_visit(&name, visited);
                    // Visits that fail at once would otherwise keep the thread.
                    tokio::task::coop::consume_budget().await;
                }
                () = self.schedule.advanced.notified() => {}
                Ok(()) = epochs.changed() => {}
                () = due => {}
            }
        }
    }

    async fn visit(&self, node: &Node, metrics: &Metrics, name: Bytes) -> (Bytes, Result<Collected, Error>) {
        let key = Bytes::copy_from_slice(&record_name::key_of(&name));
        let visit = Visit { node, metrics, service: self.service, bucket: self.bucket, key };
        (name, visit.run().await)
    }

    /// `failing_since_ms` is the time from which all visits have failed.
    fn judge(
        &self,
        node: &Node,
        result: Result<Collected, Error>,
        failing_since_ms: &mut Option<u64>,
    ) -> Visited {
        let now_ms = self.now_ms(node);
        match result {
            Ok(collected) => {
                *failing_since_ms = None;
                // The shard's clock may be behind this reading of it. The key then waits for what was missing on that clock.
                let earliest_ms =
                    |due_ms: u64| now_ms + due_ms.saturating_sub(collected.now_ms).min(SLEEP_MS_MAX);
                let due_ms =
                    collected.due_ms.map(|due_ms| if due_ms > now_ms { due_ms } else { earliest_ms(due_ms) });
                Visited::Done { due_ms }
            }
            Err(error) => {
                let bucket = self.service.own_bucket();
                warn_limited!(bucket, %error, "the alarm or the outbox of a key has to wait; the node tries again");
                // Many visits fail together, so the delay doubles with the time, and not with their number.
                let failing_ms = now_ms.saturating_sub(*failing_since_ms.get_or_insert(now_ms));
                Visited::Failed {
                    retry_ms: now_ms + failing_ms.clamp(VISIT_DELAY_MS_MIN, VISIT_DELAY_MS_MAX),
                }
            }
        }
    }

    async fn search_when_asked(&self, node: &Node, may_search: &Notify) {
        loop {
            may_search.notified().await;
            let mut next = Some(*self.range.start());
            while let Some(from) = next {
                match node.in_background(true, || block_in_place(|| self.search_page(node, from))).await {
                    Ok(rest) => next = rest,
                    Err(error) => {
                        let bucket = self.service.own_bucket();
                        warn_limited!(bucket, %error, "the alarms of a shard cannot be read; the node tries again");
                        sleep(RETRY).await;
                    }
                }
            }
        }
    }

    /// Notes the keys of one page. Returns the position of the rest.
    fn search_page(&self, node: &Node, from: Position) -> Result<Option<Position>, Error> {
        let view = node.running.local.view();
        let Some(known) = view.bucket(self.bucket) else { return Ok(None) };
        let page = known.bucket.shard().brief_page(from..=*self.range.end())?;
        let mut schedule = self.schedule.state.lock();
        for (name, record) in &page.records {
            schedule.note_found(name, record);
        }
        self.schedule.advanced.notify_one();
        Ok(page.next)
    }
}
