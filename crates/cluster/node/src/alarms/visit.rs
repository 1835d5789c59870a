//! One visit to a key: its alarm, its publications, and the delivery of its messages.
//!
//! Invariant: an effect leaves the node only after the write that has caused it is committed. A publication is removed before it is
//! sent, and a message afterwards, because its queue recognizes a repetition by the id. The queue keeps that id until the
//! message has left the outbox.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use slipring_model::{BucketId, Error, ErrorKind, planted};
use slipring_queue::limits::{ATTEMPTS_DEFAULT, BATCH_MAX, BODY_BYTES_MAX, OUTBOX_LEVEL};
use slipring_queue::{Outgoing, QUEUES, Queues, Request, Response};
use slipring_requests::CallOptions;
use slipring_service::Envelope;
use slipring_service::envelope::waking::{Collected, WakeOutcome};
use slipring_service::envelope::{Enqueued, Publication};
use slipring_tasks::{join_all, warn_limited};
use slipring_wire::{Topic, TopicKind};

use super::AlarmService;
use crate::node::Node;

// A message that its queue rejects for good would block those behind it.
const _: () = assert!(Envelope::MESSAGE_BYTES_MAX <= BODY_BYTES_MAX);

pub(super) struct Metrics {
    alarms: Counter,
    alarm_backoffs: Counter,
    messages: Counter,
    message_backoffs: Counter,
}

impl Metrics {
    pub(super) fn of(node: &Node) -> Self {
        Self {
            alarms: node.metric("alarms", "Alarms that have taken effect"),
            alarm_backoffs: node.metric(
                "alarm_backoffs",
                "Alarms that were put off, because wake failed or set itself for now",
            ),
            messages: node.metric("outbox_messages", "Messages that went from an outbox into a queue"),
            message_backoffs: node.metric("outbox_backoffs", "Deliveries to a queue that were put off"),
        }
    }
}

/// The result of an attempt to deliver an outbox.
#[derive(Default)]
pub(super) struct Delivery {
    /// The ids of the messages that their queues have.
    pub(super) delivered: BTreeSet<String>,
    pub(super) has_failed: bool,
}

pub(super) struct Visit<'v> {
    pub(super) node: &'v Node,
    pub(super) metrics: &'v Metrics,
    pub(super) service: &'static dyn AlarmService,
    pub(super) bucket: BucketId,
    pub(super) key: Bytes,
}

impl Visit<'_> {
    /// Returns the result of its last write.
    pub(super) async fn run(self) -> Result<Collected, Error> {
        let read_ms = self.node.wall_ms();
        let mut collected = self.service.collect(self.node, self.bucket, self.key.clone()).await?;
        if let Some(outcome) = &collected.wake {
            self.report(outcome);
        }
        for Publication { channel, message } in take(&mut collected.publications) {
            let topic = Topic { kind: TopicKind::Channel, name: channel };
            // The envelope has checked the limits, and the message is on its way without a wait for the number of receivers.
            drop(self.node.channels().publish(topic, message));
        }
        if collected.messages.is_empty() {
            return Ok(collected);
        }
        let mut by_queue = BTreeMap::<Bytes, Vec<Outgoing>>::new();
        for Enqueued { id, queue, body } in collected.messages {
            let message = Outgoing { id, keeps_id: false, body, delay_ms: 0, attempts: ATTEMPTS_DEFAULT };
            by_queue.entry(queue).or_default().push(message);
        }
        let delivery = self.deliver(&mut by_queue, read_ms).await;
        let confirmed = self.service.confirm(self.node, self.bucket, self.key.clone(), delivery).await?;
        if self.knows_outboxes() {
            let settlements: Vec<_> =
                by_queue.iter().map(|(queue, messages)| self.settle(queue, messages)).collect();
            join_all(settlements).await;
        }
        Ok(confirmed)
    }

    fn report(&self, outcome: &WakeOutcome) {
        let bucket = self.service.own_bucket();
        match outcome {
            WakeOutcome::Done => _ = self.metrics.alarms.inc(),
            WakeOutcome::Repeats(backoff) => {
                self.metrics.alarms.inc();
                self.metrics.alarm_backoffs.inc();
                warn_limited!(bucket, key = ?self.key, ?backoff, "`wake` has set an alarm that is due at once; choose a later time");
            }
            WakeOutcome::Failed(error, backoff) => {
                self.metrics.alarm_backoffs.inc();
                warn_limited!(bucket, key = ?self.key, ?backoff, %error, "an alarm has failed without effect, and runs again");
            }
        }
    }

    /// Leaves the messages in `by_queue` that have arrived.
    async fn deliver(&self, by_queue: &mut BTreeMap<Bytes, Vec<Outgoing>>, read_ms: u64) -> Delivery {
        let sends: Vec<_> =
            by_queue.iter().map(|(queue, messages)| self.send_all(queue, messages, read_ms)).collect();
        let counts = join_all(sends).await;
        let mut delivery = Delivery::default();
        for (messages, count) in by_queue.values_mut().zip(counts) {
            delivery.has_failed |= count < messages.len();
            messages.truncate(count);
            delivery.delivered.extend(messages.iter().map(|message| message.id.clone()));
        }
        delivery
    }

    /// After a failure, the queue only keeps the ids for longer.
    async fn settle(&self, queue: &Bytes, messages: &[Outgoing]) {
        for batch in messages.chunks(BATCH_MAX) {
            let ids = batch.iter().map(|message| message.id.clone()).collect();
            if let Err(error) = self.ask(queue, Request::Settle(ids)).await {
                warn_limited!(?queue, %error, "a queue keeps the ids of delivered messages for longer than needed");
            }
        }
    }

    fn knows_outboxes(&self) -> bool {
        // Planted bug: a queue forgets the id of a message at its acknowledgement, and so accepts a repetition.
        self.node.layout().has_used(OUTBOX_LEVEL) && !planted("ForgetMessageId")
    }

    async fn ask(&self, queue: &Bytes, request: Request) -> Result<Response, Error> {
        let bucket = self.node.own_bucket::<Queues>().await?;
        self.node.call_shared(&QUEUES, bucket, queue.clone(), request, CallOptions::default()).await
    }

    /// Returns the number of the first messages that the queue has. It stops at a failure, so that they keep their order.
    async fn send_all(&self, queue: &Bytes, messages: &[Outgoing], read_ms: u64) -> usize {
        let mut count = 0;
        for batch in messages.chunks(BATCH_MAX) {
            if let Err(error) = self.send(queue, batch, read_ms).await {
                self.metrics.message_backoffs.inc();
                let bucket = self.service.own_bucket();
                warn_limited!(bucket, key = ?self.key, ?queue, %error, "messages stay in their outbox; the node tries again");
                break;
            }
            count += batch.len();
        }
        count
    }

    async fn send(&self, queue: &Bytes, batch: &[Outgoing], read_ms: u64) -> Result<(), Error> {
        let request = if self.knows_outboxes() {
            Request::Deliver { messages: batch.to_vec(), read_ms }
        } else {
            // While an upgrade is held, a queue keeps an id only for its usual window.
            let keeps_id = !planted("ForgetMessageId");
            Request::Send(batch.iter().map(|message| Outgoing { keeps_id, ..message.clone() }).collect())
        };
        match self.ask(queue, request).await? {
            Response::Sent(duplicates) => {
                self.metrics
                    .messages
                    .inc_by(duplicates.iter().filter(|is_duplicate| !**is_duplicate).count() as u64);
                Ok(())
            }
            Response::Refused(refusal) => Err(refusal.into()),
            _ => Err(Error::new(
                ErrorKind::Internal,
                "a queue gave a response of the wrong kind; please report this bug",
            )),
        }
    }
}
