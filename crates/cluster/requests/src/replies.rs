//! Passes replies, lost peers and timers to the requests that wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slipring_model::NodeId;
use slipring_replication::{ReadInput, WriteInput};
use slipring_tasks::coarse_sleep;
use slipring_wire::Reply;

use crate::batch::Batch;
use crate::batching::start;
use crate::durability;
use crate::in_flight::table::Timer;
use crate::in_flight::{Entry, Forward, WrittenCells};
use crate::memory::limit_summaries;
use crate::requests::Requests;

/// The interval between two checks of the timers. All timeouts of requests have this resolution.
const TICK: Duration = Duration::from_millis(10);
/// The further rest while no request has a timer. It ends, because a shared batch may have lost its first connection.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// What a batch waits for. `is_shared`: its message has named many keys.
enum Waiting {
    Read {
        is_shared: bool,
    },
    Write {
        is_shared: bool,
    },
    /// Another node coordinates it. Any event from that node ends it here, so it has left the table.
    Forward(Box<Forward>),
    Tenure,
    /// The event does not concern it.
    OtherPeer,
}

impl Requests {
    /// Starts the workers. Buffered writes are on disk after `sync_interval` at the latest.
    pub fn start(self: &Arc<Self>, sync_interval: Duration) {
        self.count_buckets(&self.local.view());
        self.share_rules(&self.local.view());
        let tasks = &self.local.peering.tasks;
        tasks.run("request timers", Arc::clone(self).run_timers());
        tasks.run("sync", durability::sync(Arc::clone(self), sync_interval));
    }

    /// Passes a reply to its request, if the request was sent to that peer. Other replies are counted and dropped.
    pub fn replied(self: &Arc<Self>, mut from: NodeId, id: u64, reply: Reply) {
        if let Reply::ExecutedOne { index, response } = reply {
            return self.member_replied(from, id, index as usize, response);
        }
        let metrics = &self.local.peering.metrics;
        match self.find(id, |entry| entry.asked(from).inspect(|asked| from = *asked).is_some()) {
            Some(Waiting::Read { is_shared }) => self.read_replied(id, from, reply, is_shared),
            Some(Waiting::Write { is_shared }) => self.write_replied(id, from, reply, is_shared),
            Some(Waiting::Forward(forward)) => self.forward_replied(forward, reply),
            Some(Waiting::Tenure | Waiting::OtherPeer) => metrics.note_unasked(from),
            None => drop(metrics.replies_late.inc()),
        }
    }

    /// Looks up the batch for an event. Returns `None` if the batch is gone.
    #[inline]
    fn find(&self, id: u64, is_concerned: impl FnOnce(&Entry) -> bool) -> Option<Waiting> {
        let found = self.in_flight.with(id, |entry| {
            if !is_concerned(entry) {
                return (Some(Waiting::OtherPeer), false);
            }
            let waiting = match entry {
                Entry::Read(read) => Waiting::Read { is_shared: read.batch.is_shared },
                Entry::Write(write) => {
                    Waiting::Write { is_shared: !matches!(write.cells, WrittenCells::One(_)) }
                }
                Entry::Parked(_) => Waiting::Tenure,
                Entry::Forward(_) => return (None, true),
            };
            (Some(waiting), false)
        });
        match found? {
            (_, Some(Entry::Forward(forward))) => Some(Waiting::Forward(forward)),
            (waiting, _) => waiting,
        }
    }

    /// Fails the parts of requests that were sent to a lost peer. A request that was never sent to the peer goes to
    /// another node.
    pub fn peer_lost(self: &Arc<Self>, peer: NodeId, unsent: &BTreeSet<u64>) {
        self.absences.note_gone(peer, &self.local.view().layout);
        // Requests that start again meanwhile have new ids, and may use a new connection to the same peer.
        for id in self.in_flight.ids() {
            match self.find(id, |entry| !matches!(entry, Entry::Forward(forward) if forward.to != peer)) {
                Some(Waiting::Read { .. }) => self.drive_read(id, ReadInput::Failed { from: peer }, None),
                Some(Waiting::Write { .. }) => self.drive_write(id, WriteInput::Failed { from: peer }),
                Some(Waiting::Forward(forward)) => self.coordinator_lost(*forward, unsent.contains(&id)),
                Some(Waiting::Tenure | Waiting::OtherPeer) | None => {}
            }
        }
    }

    /// Ends requests at their deadline and starts abandoned shared batches, until the node stops.
    async fn run_timers(self: Arc<Self>) {
        let mut is_busy = true;
        loop {
            if is_busy {
                tokio::time::sleep(TICK).await;
            }
            // After a pause, the answers of peers wait in the sockets. A late write is stopped where it would get its timestamp.
            if self.local.peering.stalls.is_waking(self.local.now()) {
                is_busy = true;
                continue;
            }
            self.tick();
            is_busy = self.load.is_queueing()
                || tokio::select! {
                    biased;
                    () = self.in_flight.in_use() => true,
                    () = coarse_sleep(IDLE_INTERVAL) => false,
                };
        }
    }

    fn tick(self: &Arc<Self>) {
        self.load.tick(self.local.now(), self.local.timeouts.request);
        self.tenures.tick(self.local.now());
        let view = self.local.view();
        self.count_buckets(&view);
        // The task that reads a large key makes room itself, and spares that key.
        if self.summarizing.try_lock().is_ok() {
            limit_summaries(&view, None);
        }
        // A connection that has ended may have left its batches in a shared batch.
        self.shared_batches.all().for_each(|shared| start::start_abandoned(self, shared));
        let mut late: BTreeMap<NodeId, BTreeMap<u64, Batch>> = BTreeMap::new();
        for (id, timer) in self.in_flight.due(self.local.now()) {
            let (for_read, for_write) = match timer {
                Timer::Hedge => (ReadInput::AnswersLate, WriteInput::AnswersLate),
                Timer::Deadline => (ReadInput::DeadlinePassed, WriteInput::DeadlinePassed),
            };
            // Only reads and writes arm a hedge.
            match self.find(id, |_| true) {
                Some(Waiting::Read { .. }) => self.drive_read(id, for_read, None),
                Some(Waiting::Write { .. }) => self.drive_write(id, for_write),
                Some(Waiting::Forward(forward)) => {
                    _ = late.entry(forward.to).or_default().insert(id, forward.batch)
                }
                Some(Waiting::Tenure) => self.reject_parked(id),
                Some(Waiting::OtherPeer) | None => {}
            }
        }
        for (coordinator, batches) in late {
            self.give_up_forwarded(coordinator, batches);
        }
    }
}
