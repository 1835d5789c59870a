//! Runs the alarms and empties the outboxes in the shards that this node leads.
//!
//! A `timer` for each lead knows from its `schedule` when a key is due, and begins a `visit` to it. A visit consists of ordinary
//! writes, so those of many keys share an entry.
//!
//! Invariant: only the stored envelope decides what takes effect. A schedule may be wrong in the early direction, and two nodes may
//! visit one key, without any harm.

mod schedule;
mod timer;
mod visit;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use slipring_model::BucketId;
use slipring_requests::{Call, CallOptions};
use slipring_service::Service;
use slipring_service::envelope::waking::{Collected, Request, Waking};
use tokio::sync::mpsc;

use crate::host::WeakNode;
use crate::node::Node;
use schedule::{Observer, SharedSchedule};
use timer::Timer;
use visit::{Delivery, Metrics};

/// The services with alarms, by name.
#[derive(Clone, Default)]
pub(crate) struct AlarmServices {
    by_name: BTreeMap<&'static str, &'static dyn AlarmService>,
    /// Set by the first service, so that a program without alarms does not link their code.
    start: Option<fn(&Self, Node)>,
}

/// A service with alarms, without its types.
trait AlarmService: Send + Sync {
    fn own_bucket(&self) -> Option<&'static str>;

    /// Runs the alarm of a key if it is due, and collects its effects.
    fn collect(&'static self, node: &Node, bucket: BucketId, key: Bytes) -> Call<Collected>;

    /// Removes the delivered messages from the outbox of a key.
    fn confirm(&self, node: &Node, bucket: BucketId, key: Bytes, delivery: Delivery) -> Call<Collected>;
}

impl<S: Service> AlarmService for S {
    fn own_bucket(&self) -> Option<&'static str> {
        S::BUCKET
    }

    fn collect(&'static self, node: &Node, bucket: BucketId, key: Bytes) -> Call<Collected> {
        node.call(&Waking::<S>::SERVICE, bucket, key, Request::Collect(self), CallOptions::default())
    }

    fn confirm(&self, node: &Node, bucket: BucketId, key: Bytes, delivery: Delivery) -> Call<Collected> {
        let request = Request::Confirm { delivered: delivery.delivered, has_failed: delivery.has_failed };
        node.call(&Waking::<S>::SERVICE, bucket, key, request, CallOptions::default())
    }
}

impl AlarmServices {
    pub(crate) fn add<S: Service>(&mut self, service: &'static S) {
        self.by_name.insert(S::NAME, service);
        self.start = Some(Self::observe_leads);
    }

    /// Call it before the shards start.
    pub(crate) fn start(&self, node: Node) {
        if let Some(start) = self.start {
            start(self, node);
        }
    }

    fn observe_leads(&self, node: Node) {
        // Each lead sends one message, and the worker takes it at once.
        let (sender, mut leads) = mpsc::unbounded_channel();
        let services = self.by_name.clone();
        let weak = WeakNode::of(&node);
        node.running.shards.observe_leads(Box::new(move |bucket, range| {
            let layout = weak.upgrade()?.layout();
            let policy = &layout.buckets().get(&bucket)?.policy;
            let service = *services.get(policy.service.as_str())?;
            let shards = policy.shards?;
            let schedule = Arc::new(SharedSchedule::new(shards));
            sender.send(Timer { service, bucket, range, shards, schedule: Arc::clone(&schedule) }).ok()?;
            Some(Box::new(Observer(schedule)))
        }));
        let metrics = Metrics::of(&node);
        node.clone().run_worker("alarms", async move {
            let mut timers = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(timer) = leads.recv() => timers.push(timer.run(&node, &metrics).boxed()),
                    Some(()) = timers.next() => {}
                    else => return,
                }
            }
        });
    }
}
