//! Simulated time: it moves in ticks, and every host runs once in each.
//!
//! No message crosses the network in less than a tick, so the order of hosts within one does not matter to them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::check::shards::View;
use crate::guest::BUCKET;
use crate::journal::TICK_MS;
use crate::violation::Violation;
use crate::world::World;
use crate::{faults, operator, recovery, supervisor};

/// How far a tick moves time while clients rest because a host sleeps for hours, in milliseconds.
const RESTING_TICK_MS: u64 = 20;

impl World {
    /// Moves time on by one tick.
    fn tick(&mut self, tick_ms: u64) -> Result<(), Violation> {
        let now_ms = self.journal.now_ms();
        faults::carry_out(self, now_ms);
        self.network.step();
        for host in 0..self.hosts.len() {
            let network = Arc::clone(&self.network);
            self.host(host).run(&network, Duration::from_millis(tick_ms));
            supervisor::look_after(self, host)?;
            self.observe(host, now_ms)?;
        }
        faults::watch_clocks(self, now_ms);
        operator::act(self);
        recovery::watch(self)?;
        self.journal.advance_to(now_ms + tick_ms);
        Ok(())
    }

    /// Notes the node, the layout and the shards of a member that is up.
    fn observe(&mut self, host: usize, now_ms: u64) -> Result<(), Violation> {
        if self.ledger.is_excluded(host) {
            return Ok(());
        }
        let Some(node) = self.node(host) else { return Ok(()) };
        let observed = self.host(host);
        observed.node_id = node.id();
        let (number, life) = (observed.number(), observed.lives());
        self.observations.observe(number, life, now_ms, &node);
        let count = self.shard_count().and_then(|_| node.layout().buckets().get(&BUCKET)?.policy.shards);
        count.into_iter().for_each(|count| self.note_shard_count(count));
        // A shard that has lost its majority continues from an older state.
        if self.shard_count().is_none() || self.ledger.majority_lost_ms().is_some() || self.has_two_histories
        {
            return Ok(());
        }
        let view = |shard| View::of(node.id(), &shard, count.unwrap_or(1));
        node.shards()
            .into_iter()
            .filter(|shard| shard.bucket == BUCKET.0)
            .try_for_each(|shard| self.shard_views.note(number, view(shard), &self.journal))
    }

    /// Moves time on.
    pub(crate) fn run_for(&mut self, for_ms: u64) -> Result<(), Violation> {
        self.run_until(for_ms, |_| false).map(drop)
    }

    /// Moves time on until `is_done`; `false` if that takes longer than the limit.
    pub(crate) fn run_until(
        &mut self,
        for_ms: u64,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Result<bool, Violation> {
        let end_ms = self.journal.now_ms() + for_ms;
        while self.journal.now_ms() < end_ms {
            if is_done(self) {
                return Ok(true);
            }
            self.tick(TICK_MS)?;
        }
        Ok(false)
    }

    /// Runs a task on a host while time moves on; `None` if the task does not end within the limit.
    pub(crate) fn run_task<T: Send + 'static>(
        &mut self,
        host: usize,
        for_ms: u64,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<Option<T>, Violation> {
        let result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&result);
        let Some(process) = &self.host(host).process else { return Ok(None) };
        process.runtime.spawn(async move {
            let value = task.await;
            *slot.lock() = Some(value);
        });
        self.run_until(for_ms, |_| result.lock().is_some())?;
        Ok(result.lock().take())
    }

    /// Lets hours pass in which clients ask little.
    pub(crate) fn rest_until(&mut self, end_ms: u64) -> Result<(), Violation> {
        let begin_ms = self.journal.now_ms();
        self.workload.rest(true);
        while self.journal.now_ms() < end_ms {
            self.tick(RESTING_TICK_MS)?;
        }
        self.workload.rest(false);
        self.rested_ms += self.journal.now_ms() - begin_ms;
        Ok(())
    }
}
