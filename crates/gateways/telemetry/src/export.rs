//! The loop that sends spans and metrics.
//!
//! Invariant: spans wait in a queue of limited length. If the collector is too slow or absent, spans are dropped and
//! counted, and no request waits.

use std::time::Duration;

use slipring_node::{Node, Span};
use tokio::sync::mpsc::Receiver;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::collector::Collector;
use crate::messages::{Attribute, Resource};
use crate::{metrics, spans};

/// The most spans of one message.
const SPANS_MAX: usize = 512;
/// The time in which further spans join the first one of a message.
const GATHER_TIME: Duration = Duration::from_millis(500);

/// The collector of one node.
struct Exporter {
    node: Node,
    collector: Collector,
    is_failing: bool,
}

/// Sends the traced share of all requests, and metrics at an interval, until it is dropped. If the caller of a request
/// traces it, it is sent in any case. Call this at most once for a node.
pub async fn export(node: Node, collector: Collector, share: f64, metrics_interval: Duration) {
    let Some(mut spans) = node.traces().open(share) else { return };
    let start = node.traces().now_us() * 1000;
    let mut exporter = Exporter { node, collector, is_failing: false };
    let mut due = interval(metrics_interval);
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut batch = Vec::new();
    loop {
        tokio::select! {
            _ = due.tick() => exporter.send_metrics(start).await,
            count = spans.recv_many(&mut batch, SPANS_MAX) => {
                if count == 0 {
                    return;
                }
                exporter.send_spans(&mut batch, &mut spans).await;
            }
        }
    }
}

impl Exporter {
    async fn send_metrics(&mut self, start: u64) {
        let times = metrics::Times { start, now: self.node.traces().now_us() * 1000 };
        let message = metrics::message(self.resource(), &self.node.metrics(), times);
        let sent = self.collector.send("metrics", &message).await;
        self.note(sent);
    }

    async fn send_spans(&mut self, batch: &mut Vec<Span>, more: &mut Receiver<Span>) {
        sleep(GATHER_TIME).await;
        while batch.len() < SPANS_MAX
            && let Ok(span) = more.try_recv()
        {
            batch.push(span);
        }
        let count = batch.len() as u64;
        let message = spans::message(self.resource(), batch.drain(..));
        let sent = self.collector.send("traces", &message).await;
        if sent.is_err() {
            self.node.traces().count_dropped(count);
        }
        self.note(sent);
    }

    /// Logs the first failure, and the end of the failures.
    fn note(&mut self, sent: Result<(), String>) {
        let has_failed = std::mem::replace(&mut self.is_failing, sent.is_err());
        match sent {
            Err(error) if !has_failed => {
                tracing::warn!(
                    error,
                    "the collector of --otlp accepts no traces and metrics; the node continues without them"
                );
            }
            Ok(()) if has_failed => {
                tracing::info!("the collector of --otlp accepts traces and metrics again")
            }
            _ => {}
        }
    }

    fn resource(&self) -> Resource {
        let attributes = [
            ("service.name", "slipring"),
            ("service.version", env!("CARGO_PKG_VERSION")),
            ("service.instance.id", &self.node.id().to_string()),
        ];
        Resource { attributes: attributes.map(|(key, value)| Attribute::new(key, value)).into() }
    }
}
