//! The driver: one task runs the replicas of many shards, and visits only those with work.
//!
//! ```text
//! each shard: take messages ► apply commits, answer ► run jobs
//! all shards: one WAL append ► one message of each urgency to each peer ► one sync
//! ```
//!
//! The driver never waits for a sync, so a slow disk delays neither heartbeats nor reads. A shard with long work leaves for a task of
//! its own, takes one tick there, and returns.
//!
//! Invariant: a shard is in one tick at a time, and its replica stays locked from its first input until its writes are stored.

mod tick;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use slipring_model::planted;
use slipring_replica::Waiter;
use slipring_tasks::let_others_run;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Sleep;

use crate::host::ShardHost;
use crate::queues::{Event, ROUND_SPACING};
use crate::shard::{ReadyLists, Shard};
use crate::sync::{PendingSync, SyncKind};
use tick::{Duties, Place};

/// The followers of a busy shard may learn of its last commit this much later, which saves a message to each for every entry.
const NOTICE_PAUSE: Duration = Duration::from_millis(5);
/// Each driver needs a second worker thread for its clients and peers.
const WORKERS_PER_DRIVER: usize = 2;

/// The number of drivers for the runtime of the caller.
pub(crate) fn count() -> usize {
    let workers = tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
    workers.div_ceil(WORKERS_PER_DRIVER)
}

struct Driver {
    host: Arc<ShardHost>,
    /// The shards that are in tasks of their own.
    away: Vec<Away>,
    returns: mpsc::UnboundedSender<(Arc<Shard>, Duties)>,
    /// The syncs that have not ended, the oldest first.
    syncs: VecDeque<SharedSync>,
    spacing: Timer,
    notice_pause: Timer,
}

struct Away {
    shard: Arc<Shard>,
    has_work: bool,
}

struct SharedSync {
    done: oneshot::Receiver<()>,
    waiting: Vec<(Arc<Shard>, PendingSync)>,
}

/// One timer for many shards. It may fire early for the shards that join it late.
#[derive(Default)]
struct Timer {
    sleep: Option<Pin<Box<Sleep>>>,
    shards: Vec<Arc<Shard>>,
}

/// Runs the driver with this number until the node stops.
pub(crate) async fn run(host: Arc<ShardHost>, lists: Arc<ReadyLists>, number: usize) {
    let list = lists.drivers.get(number).expect("the node has this driver");
    let (returns, mut returned) = mpsc::unbounded_channel();
    let mut driver = Driver {
        host: Arc::clone(&host),
        away: Vec::new(),
        returns,
        syncs: VecDeque::new(),
        spacing: Timer::default(),
        notice_pause: Timer::default(),
    };
    let (mut ready, mut duties) = (Vec::new(), Duties::default());
    loop {
        let has_away = !driver.away.is_empty();
        tokio::select! {
            biased;
            Some(result) = OptionFuture::from(driver.syncs.front_mut().map(|sync| &mut sync.done)) => {
                driver.end_sync(result.is_ok());
            }
            Some(()) = OptionFuture::from(driver.notice_pause.sleep.as_mut()) => {
                driver.notice_pause.end().for_each(|shard| shard.post(Event::NoticePauseEnded));
            }
            Some(()) = OptionFuture::from(driver.spacing.sleep.as_mut()) => {
                driver.spacing.end().for_each(|shard| shard.wake_replica());
            }
            Some((shard, mut duties)) = returned.recv(), if has_away => driver.take_back(&shard, &mut duties),
            // The connections that are ready now add their jobs to the same proposals.
            () = list.wait() => let_others_run().await,
        }
        list.take(&mut ready);
        ready.retain(|shard| !driver.note_if_away(shard));
        if ready.is_empty() {
            continue;
        }
        tick::run(&host, &ready, Place::Driver, &mut duties);
        ready.clear();
        let has_more = duties.has_more;
        driver.take_on(&mut duties);
        if has_more {
            // The replies leave, and the sockets are polled.
            tokio::task::yield_now().await;
        }
    }
}

impl Driver {
    fn take_on(&mut self, duties: &mut Duties) {
        duties.has_more = false;
        if let Some(kind) = duties.sync_kind.take() {
            self.begin_sync(kind, std::mem::take(&mut duties.unsynced));
        }
        self.spacing.add(&mut duties.awaiting_spacing, ROUND_SPACING);
        self.notice_pause.add(&mut duties.pausing_notices, NOTICE_PAUSE);
        while let Some(shard) = duties.leaving.pop() {
            self.send_away(shard);
        }
    }

    fn begin_sync(&mut self, kind: SyncKind, mut waiting: Vec<(Arc<Shard>, PendingSync)>) {
        // Planted bug: the shards of a tick acknowledge once their shared sync has begun.
        if planted("AckBeforeSharedSync") {
            for (shard, sync) in waiting.drain(..) {
                sync.end(true);
                shard.wake_replica();
            }
        }
        let (sender, done) = oneshot::channel();
        self.host.local.stores.syncer.wait(match kind {
            SyncKind::Plain => Waiter::Client(sender),
            SyncKind::Marked => Waiter::Marked(sender),
        });
        self.syncs.push_back(SharedSync { done, waiting });
    }

    fn end_sync(&mut self, has_succeeded: bool) {
        let ended = self.syncs.pop_front().expect("a sync was under way");
        for (shard, sync) in ended.waiting {
            sync.end(has_succeeded);
            shard.join_tick();
        }
    }

    fn send_away(&mut self, shard: Arc<Shard>) {
        assert!(!self.away.iter().any(|away| Arc::ptr_eq(&away.shard, &shard)), "a shard leaves once");
        self.away.push(Away { shard: Arc::clone(&shard), has_work: false });
        let returns = self.returns.clone();
        self.host.local.peering.tasks.spawn("long work of a shard", async move {
            let mut duties = Duties::default();
            tick::run(&shard.host, std::slice::from_ref(&shard), Place::OwnTask, &mut duties);
            // The driver ends only with the node.
            drop(returns.send((shard, duties)));
        });
    }

    fn note_if_away(&mut self, shard: &Arc<Shard>) -> bool {
        let away = self.away.iter_mut().find(|away| Arc::ptr_eq(&away.shard, shard));
        away.map(|away| away.has_work = true).is_some()
    }

    fn take_back(&mut self, shard: &Arc<Shard>, duties: &mut Duties) {
        let at = self.away.iter().position(|away| Arc::ptr_eq(&away.shard, shard));
        if self.away.swap_remove(at.expect("only a shard that has left returns")).has_work {
            shard.wake_replica();
        }
        self.take_on(duties);
    }
}

impl Timer {
    #[inline]
    fn add(&mut self, shards: &mut Vec<Arc<Shard>>, duration: Duration) {
        if shards.is_empty() {
            return;
        }
        for shard in shards.drain(..) {
            self.sleep.get_or_insert_with(|| Box::pin(tokio::time::sleep(duration)));
            if !self.shards.iter().any(|listed| Arc::ptr_eq(listed, &shard)) {
                self.shards.push(shard);
            }
        }
    }

    fn end(&mut self) -> impl Iterator<Item = Arc<Shard>> {
        self.sleep = None;
        self.shards.drain(..)
    }
}
