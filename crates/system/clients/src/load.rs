//! The requests that clients of this node wait for, and the pipelines that wait to start.
//!
//! A node that accepts more requests than it can answer in time works for clients that have given up. So it slows down clients
//! with pipelines before that. One request of each in turn would cost several times as much as a whole pipeline. So pipelines
//! wait in a queue, and each starts as a whole once there is room for it.
//!
//! Invariant: a pipeline leaves the queue within the time limit of a request, and one more tick.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::Moment;
use slipring_model::limits::{BATCH_REQUESTS_MAX, REQUESTS_UNSLOWED_MAX};
use tokio::sync::oneshot;

/// Pipelines start up to this many waiting requests. The rest of [`REQUESTS_UNSLOWED_MAX`] is for single requests.
const ADMITTED_MAX: usize = REQUESTS_UNSLOWED_MAX / 4 * 3;

/// The waiting requests, and the queue of pipelines.
#[derive(Default)]
pub struct Load {
    /// Each request has a clone, so the number of references counts them. The value counts the further commands of batches.
    requests: Arc<AtomicUsize>,
    /// The requests of pipelines that have left the queue, and have not started yet.
    promised: Arc<AtomicUsize>,
    queue: Mutex<VecDeque<Pipeline>>,
    /// Whether the queue has pipelines. Most callers read only this.
    has_queue: AtomicBool,
    /// The requests of the pipelines that have left the queue since the last tick.
    started: AtomicUsize,
}

/// A request that waits for its answer.
pub struct Waiting {
    requests: Arc<AtomicUsize>,
    further_commands: usize,
}

impl Waiting {
    /// Counts the other commands of its batch too.
    pub fn add_commands(&mut self, count: usize) {
        self.requests.fetch_add(count, Relaxed);
        self.further_commands += count;
    }
}

impl Drop for Waiting {
    #[inline]
    fn drop(&mut self) {
        if self.further_commands > 0 {
            self.requests.fetch_sub(self.further_commands, Relaxed);
        }
    }
}

/// Room for the requests of a pipeline, until it is dropped.
pub struct Promise {
    promised: Arc<AtomicUsize>,
    requests: usize,
}

struct Pipeline {
    requests: usize,
    since: Moment,
    start: oneshot::Sender<Promise>,
}

impl Load {
    /// Counts a request until the returned value is dropped.
    #[inline]
    pub fn add(&self) -> Waiting {
        Waiting { requests: Arc::clone(&self.requests), further_commands: 0 }
    }

    #[inline]
    fn count(&self) -> usize {
        Arc::strong_count(&self.requests) + self.requests.load(Relaxed)
    }

    /// Whether a client that waits for answers should send no more requests until it has them.
    #[inline]
    pub fn is_high(&self) -> bool {
        self.count() > REQUESTS_UNSLOWED_MAX
    }

    /// Whether a pipeline must wait in the queue.
    #[inline]
    pub fn is_queueing(&self) -> bool {
        self.has_queue.load(Relaxed) || !self.has_room()
    }

    /// Puts a pipeline into the queue. The receiver fails if the pipeline is refused.
    pub fn enqueue(&self, requests: usize, now: Moment) -> oneshot::Receiver<Promise> {
        let (start, started) = oneshot::channel();
        let mut queue = self.queue.lock();
        queue.push_back(Pipeline { requests, since: now, start });
        self.start_some(&mut queue);
        started
    }

    /// Starts the first pipelines, as far as there is room.
    #[inline]
    pub fn advance(&self) {
        if self.has_queue.load(Relaxed) {
            self.start_some(&mut self.queue.lock());
        }
    }

    /// Refuses the pipelines that have waited longer than `patience`, and starts others.
    pub fn tick(&self, now: Moment, patience: Duration) {
        let mut queue = self.queue.lock();
        while queue.pop_front_if(|first| now.since(first.since) > patience).is_some() {}
        self.start_some(&mut queue);
        // Other requests may take all room, or wait for a node that hangs. Pipelines must go on then, although slowly.
        while let Some(first) = queue.pop_front_if(|_| self.started.load(Relaxed) < BATCH_REQUESTS_MAX) {
            self.start(first);
        }
        self.started.store(0, Relaxed);
    }

    #[inline]
    fn has_room(&self) -> bool {
        self.count() + self.promised.load(Relaxed) <= ADMITTED_MAX
    }

    fn start_some(&self, queue: &mut VecDeque<Pipeline>) {
        while let Some(first) = queue.pop_front_if(|_| self.has_room()) {
            self.start(first);
        }
        self.has_queue.store(!queue.is_empty(), Relaxed);
    }

    fn start(&self, Pipeline { requests, start, .. }: Pipeline) {
        self.promised.fetch_add(requests, Relaxed);
        self.started.fetch_add(requests, Relaxed);
        // If the connection has ended, its room is free again.
        drop(start.send(Promise { promised: Arc::clone(&self.promised), requests }));
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        self.promised.fetch_sub(self.requests, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use oneshot::error::TryRecvError;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(2);

    /// A load without room, its requests, and four pipelines of 100 requests in its queue.
    fn full() -> (Load, Vec<Waiting>, [oneshot::Receiver<Promise>; 4]) {
        let load = Load::default();
        assert!(!load.is_queueing());
        let waiting = (0..ADMITTED_MAX).map(|_| load.add()).collect();
        let pipelines = [0, 0, 1_000_000, 1_000_000].map(|since| load.enqueue(100, Moment(since)));
        (load, waiting, pipelines)
    }

    fn started<const N: usize>(pipelines: &[oneshot::Receiver<Promise>; N]) -> [bool; N] {
        pipelines.each_ref().map(|pipeline| !pipeline.is_empty())
    }

    #[test]
    fn requests_count_until_they_are_answered() {
        let load = Load::default();
        let mut waiting: Vec<_> = (1..REQUESTS_UNSLOWED_MAX).map(|_| load.add()).collect();
        assert!(!load.is_high());
        waiting.push(load.add());
        assert!(load.is_high());
        waiting.pop();
        assert!(!load.is_high());
    }

    #[test]
    fn pipelines_start_in_order_as_requests_end() {
        let (load, mut waiting, pipelines) = full();
        load.advance();
        assert_eq!(started(&pipelines), [false; 4]);
        waiting.truncate(ADMITTED_MAX - 150);
        assert!(load.is_queueing(), "a new pipeline must not overtake");
        load.advance();
        assert_eq!(started(&pipelines), [true, true, false, false]);
        waiting.clear();
        load.advance();
        assert!(started(&pipelines) == [true; 4] && !load.is_queueing());
    }

    #[test]
    fn ended_connections_keep_no_room() {
        let (load, mut waiting, [first, second, _, last]) = full();
        drop(second);
        waiting.pop();
        load.advance();
        drop(first);
        load.advance();
        assert_eq!(started(&[last]), [true]);
    }

    #[test]
    fn pipelines_go_on_slowly_if_no_request_ends() {
        let (load, _waiting, pipelines) = full();
        load.tick(Moment(1_000_000), PATIENCE);
        assert_eq!(started(&pipelines), [true, true, false, false]);
        load.tick(Moment(1_010_000), PATIENCE);
        assert_eq!(started(&pipelines), [true; 4]);
    }

    #[test]
    fn pipelines_are_refused_after_the_time_limit() {
        let (load, _waiting, mut pipelines) = full();
        load.tick(Moment(2_500_000), PATIENCE);
        let outcomes = pipelines.each_mut().map(|pipeline| pipeline.try_recv().map(drop));
        assert_eq!(outcomes, [Err(TryRecvError::Closed), Err(TryRecvError::Closed), Ok(()), Ok(())]);
    }
}
