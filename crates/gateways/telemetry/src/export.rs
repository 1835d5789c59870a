//! The loops that send spans and metrics. Each has its own task, so a slow signal does not delay the other one.
//!
//! Invariant: spans wait in a queue of limited length. If the collector is too slow or absent, spans are dropped and
//! counted, and no request waits.

use std::collections::BTreeMap;
use std::time::Duration;

use slipring_node::{Internals, Node, Span};
use tokio::sync::mpsc::Receiver;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::config::{Batching, Config};
use crate::delivery::Delivery;
use crate::incident::Incident;
use crate::messages::{Attribute, Resource};
use crate::{metrics, spans};

/// The time for the last messages of a node that stops.
const LAST_TIME: Duration = Duration::from_secs(2);

/// Sends the traces and metrics of one node, until it is finished or dropped.
pub struct Exporter {
    loops: JoinSet<()>,
    stopping: watch::Sender<bool>,
}

/// The parts of one loop.
struct Sending {
    node: Node,
    resource: Resource,
    delivery: Delivery,
    stopping: watch::Receiver<bool>,
}

impl Exporter {
    /// Begins to send. Call this at most once for a node.
    #[must_use]
    pub fn start(node: &Node, config: Config) -> Self {
        node.add_metrics(Incident::register);
        let (mut loops, stopping) = (JoinSet::new(), watch::Sender::new(false));
        let resource = resource(node, config.resource);
        let sending = |target| {
            let (resource, delivery) = (resource.clone(), Delivery::new(target));
            Sending { node: node.clone(), resource, delivery, stopping: stopping.subscribe() }
        };
        if let Some(target) = config.traces
            && let Some(queue) =
                Internals::of(node).traces().open_with(config.sampler, config.batching.waiting_max)
        {
            loops.spawn(sending(target).spans(queue, config.batching));
        }
        if let Some(target) = config.metrics {
            loops.spawn(sending(target).metrics(config.interval));
        }
        Self { loops, stopping }
    }

    /// Sends the spans that wait, and the metrics once more.
    pub async fn finish(self) {
        self.stopping.send_replace(true);
        if timeout(LAST_TIME, self.loops.join_all()).await.is_err() {
            Incident::GivenUp.note("the node stops");
        }
    }
}

impl Sending {
    async fn metrics(mut self, every: Duration) {
        let start = Internals::of(&self.node).traces().now_us() * 1000;
        let mut due = interval(every);
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_last = false;
        while !is_last {
            is_last = tokio::select! {
                biased;
                () = self.stopped() => true,
                _ = due.tick() => false,
            };
            let times = metrics::Times { start, now: Internals::of(&self.node).traces().now_us() * 1000 };
            self.delivery.send(&metrics::message(self.resource.clone(), &self.node.metrics(), times)).await;
        }
    }

    async fn spans(mut self, mut queue: Receiver<Span>, batching: Batching) {
        let mut batch = Vec::new();
        loop {
            tokio::select! {
                biased;
                () = gather(&mut queue, &mut batch, batching) => {}
                () = self.stopped() => {}
            }
            if batch.is_empty() && queue.is_empty() {
                return;
            }
            // Tokio may interrupt `gather` while spans wait.
            if !batch.is_empty() {
                let count = batch.len() as u64;
                let dropped =
                    self.delivery.send(&spans::message(self.resource.clone(), batch.drain(..))).await;
                Internals::of(&self.node)
                    .traces()
                    .count_dropped(dropped.map_or(count, |dropped| dropped.min(count)));
            }
        }
    }

    async fn stopped(&mut self) {
        // A dropped sender means the same.
        let _ = self.stopping.wait_for(|is_stopping| *is_stopping).await;
    }
}

/// Takes spans until the batch is full, or until its first span has waited long enough.
async fn gather(
    queue: &mut Receiver<Span>,
    batch: &mut Vec<Span>,
    Batching { spans_max, delay, .. }: Batching,
) {
    queue.recv_many(batch, spans_max).await;
    let fill = async {
        while let room @ 1.. = spans_max - batch.len()
            && queue.recv_many(batch, room).await > 0
        {}
    };
    tokio::select! {
        biased;
        () = fill => {}
        () = sleep(delay) => {}
    }
}

fn resource(node: &Node, added: BTreeMap<String, String>) -> Resource {
    let own = [
        ("service.name", "slipring"),
        ("service.version", env!("CARGO_PKG_VERSION")),
        ("service.instance.id", &node.id().to_string()),
    ];
    let mut all = BTreeMap::from(own.map(|(key, value)| (key.to_owned(), value.to_owned())));
    all.extend(added);
    Resource { attributes: all.iter().map(|(key, value)| Attribute::new(key, value)).collect() }
}
