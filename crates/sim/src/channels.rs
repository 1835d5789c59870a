//! Publish/subscribe under faults: each client publishes, subscribes and ends subscriptions.
//!
//! Rules: a subscriber receives a message at most once, those of one publisher in their order, and none from a channel to which it is
//! not subscribed. After all faults, each host reaches the subscribers of all hosts. A subscriber that reads nothing is cut off at the
//! stated number of bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_model::BucketPolicy;
use slipring_node::{Builder, ClientMemory, Delivery, Node, Subscriber, Topic, TopicKind};
use slipring_wire::Publish;

use crate::guest::{Guest, GuestClient, GuestFactory};
use crate::violation::Violation;

/// Between two steps of one client, in milliseconds.
const REST_MS: std::ops::Range<u64> = 5..70;
const CHANNELS: u8 = 4;
/// The channel that each host listens to after all faults.
const LAST: &str = "last";
/// How long a message may take after all faults, in milliseconds.
const WAY_MS: u64 = 1_000;
/// The bytes that may wait for a slow subscriber, and the size of a message for it.
const WAITING_BYTES_MAX: usize = 32 << 20;
const LARGE_BYTES: usize = 1 << 20;

/// An event of a subscriber, which has a number.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Event {
    Subscribed(usize, u8),
    /// From now on the subscriber receives nothing from the channel.
    Unsubscribed(usize, u8),
    /// A message with the name of its publisher, and with its number among the messages of that publisher.
    Received(usize, u8, String, u64),
}

/// The clients of one run.
#[derive(Default)]
struct Channels {
    events: Mutex<Vec<Event>>,
    /// The messages after all faults that each listening host has received.
    last: Mutex<Vec<BTreeSet<Bytes>>>,
    subscribers: Mutex<usize>,
    published: Mutex<usize>,
    /// A broken promise to a slow subscriber.
    slow: Mutex<Option<String>>,
    is_closed: AtomicBool,
}

/// The clients and the rules, for a run.
pub(crate) fn guests() -> GuestFactory {
    Arc::new(|| Arc::new(Channels::default()))
}

fn topic(name: impl Into<Bytes>) -> Topic {
    Topic { kind: TopicKind::Channel, name: name.into() }
}

/// One subscriber during the faults.
struct Listener {
    number: usize,
    all: Arc<Channels>,
}

impl Subscriber for Listener {
    fn receive(&self, Delivery { channel, message, .. }: Delivery<'_>) -> bool {
        let message = String::from_utf8_lossy(message);
        let (publisher, number) = message.split_once('/').expect("a message of a client");
        let (channel, number) =
            (channel.first().copied().unwrap_or_default(), number.parse().expect("a number"));
        self.all.note(Event::Received(self.number, channel, publisher.to_owned(), number));
        true
    }
}

/// One host after all faults.
struct LastListener {
    index: usize,
    all: Arc<Channels>,
}

impl Subscriber for LastListener {
    fn receive(&self, Delivery { message, .. }: Delivery<'_>) -> bool {
        if let Some(received) = self.all.last.lock().get_mut(self.index) {
            received.insert(message.clone());
        }
        true
    }
}

impl Channels {
    fn note(&self, event: Event) {
        self.events.lock().push(event);
    }

    /// Publishes two messages at once. Their counts are awaited in the other order.
    fn publish(&self, client: &GuestClient, channel: u8, first: u64) {
        let send = |number: u64| {
            let message = format!("{}/{number}", client.name);
            client.node.channels().publish(topic(vec![channel]), message.into()).expect("a valid message")
        };
        let (one, other) = (send(first), send(first + 1));
        *self.published.lock() += 2;
        tokio::spawn(async move {
            other.count().await;
            one.count().await;
        });
    }

    async fn run(self: Arc<Self>, mut client: GuestClient) {
        let number = {
            let mut subscribers = self.subscribers.lock();
            *subscribers += 1;
            *subscribers
        };
        let listener = Arc::new(Listener { number, all: Arc::clone(&self) });
        let mut subscriptions = client.node.channels().subscriptions(listener);
        let mut sent = 0;
        while !self.is_closed.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(client.rng.u64(REST_MS))).await;
            let channel = client.rng.u8(..CHANNELS);
            match client.rng.u8(..8) {
                0 | 1 => {
                    self.note(Event::Subscribed(number, channel));
                    subscriptions.add(&topic(vec![channel])).expect("a short name");
                }
                2 => {
                    subscriptions.remove(&topic(vec![channel]));
                    self.note(Event::Unsubscribed(number, channel));
                }
                _ => {
                    self.publish(&client, channel, sent);
                    sent += 2;
                }
            }
        }
    }

    /// Whether all hosts receive a message of this one in time.
    async fn reaches_all(&self, node: &Node, message: Bytes) -> bool {
        let receivers = node.channels().publish(topic(LAST), message.clone()).expect("a valid message");
        tokio::spawn(receivers.count());
        let has_arrived = || self.last.lock().iter().all(|received| received.contains(&message));
        for _ in 0..WAY_MS / 10 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            if has_arrived() {
                return true;
            }
        }
        false
    }
}

impl Guest for Channels {
    fn install(&self, builder: Builder) -> Builder {
        builder
    }

    fn policy(&self) -> BucketPolicy {
        crate::history::buffered()
    }

    fn work(self: Arc<Self>, client: GuestClient) -> BoxFuture<'static, ()> {
        Box::pin(self.run(client))
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    fn listen(self: Arc<Self>, node: Node) -> BoxFuture<'static, ()> {
        let index = {
            let mut last = self.last.lock();
            last.push(BTreeSet::new());
            last.len() - 1
        };
        Box::pin(async move {
            let listener = Arc::new(LastListener { index, all: Arc::clone(&self) });
            let mut subscriptions = node.channels().subscriptions(listener);
            subscriptions.add(&topic(LAST)).expect("a short name");
            std::future::pending().await
        })
    }

    fn finish(self: Arc<Self>, client: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            if let Err(story) = cut_off_slow_subscriber(&client.node).await {
                self.slow.lock().get_or_insert(story);
            }
            let message = format!("{} at {}", client.name, client.journal.now_ms());
            self.reaches_all(&client.node, message.into()).await
        })
    }

    fn requests(&self) -> usize {
        *self.published.lock()
    }

    fn check(&self) -> Result<(), Violation> {
        let slow = self.slow.lock().take().map_or(Ok(()), Err);
        slow.and_then(|()| check(&self.events.lock())).map_err(|story| Violation::new("channels", story))
    }
}

/// Sends more to a subscriber that reads nothing than may wait for it.
async fn cut_off_slow_subscriber(node: &Node) -> Result<(), String> {
    let (memory, topic) = (ClientMemory::new(4 * WAITING_BYTES_MAX), topic("slow"));
    let inbox = node.channels().subscribe(std::slice::from_ref(&topic), &memory);
    let mut inbox = inbox.map_err(|error| format!("a subscriber was refused: {error:?}"))?;
    let large = Publish { topic, message: vec![0; LARGE_BYTES].into() };
    for _ in 0..=WAITING_BYTES_MAX / LARGE_BYTES {
        // As from another host, to which the message is not sent again.
        let _ = node.channels().receive(&large);
        if memory.bytes() > WAITING_BYTES_MAX + LARGE_BYTES {
            return Err(format!("{} bytes wait for a subscriber that reads nothing", memory.bytes()));
        }
    }
    match inbox.next().await {
        None => Ok(()),
        Some(_) => Err("a subscriber that missed messages was not cut off".to_owned()),
    }
}

fn check(events: &[Event]) -> Result<(), String> {
    let mut subscribed = BTreeSet::new();
    let mut last: BTreeMap<(usize, u8, &str), u64> = BTreeMap::new();
    for event in events {
        match event {
            Event::Subscribed(subscriber, channel) => drop(subscribed.insert((*subscriber, *channel))),
            Event::Unsubscribed(subscriber, channel) => drop(subscribed.remove(&(*subscriber, *channel))),
            Event::Received(subscriber, channel, publisher, number) => {
                let story = |rule: &str| {
                    format!(
                        "subscriber {subscriber} received {publisher}/{number} from channel {channel} {rule}"
                    )
                };
                if !subscribed.contains(&(*subscriber, *channel)) {
                    return Err(story("without a subscription"));
                }
                let before = last.insert((*subscriber, *channel, publisher.as_str()), *number);
                if let Some(before) = before.filter(|before| before >= number) {
                    return Err(story(&format!("after number {before}")));
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use slipring_model::Bug;

    use super::*;
    use crate::run::{Options, find_failure_with};

    #[test]
    fn every_rule_is_checked() {
        let received = |number| Event::Received(1, 0, "a".to_owned(), number);
        let (begins, ends) = (Event::Subscribed(1, 0), Event::Unsubscribed(1, 0));
        let is_fine = |events: &[Event]| check(events).is_ok();
        assert!(is_fine(&[begins.clone(), received(1), received(4), ends.clone()]));
        assert!(!is_fine(&[begins.clone(), received(1), received(1)]), "twice");
        assert!(!is_fine(&[begins.clone(), received(2), received(1)]), "in the wrong order");
        assert!(!is_fine(&[received(1)]) && !is_fine(&[begins, ends, received(1)]), "not subscribed");
    }

    #[test]
    fn messages_keep_their_order_under_faults() {
        let failure = find_failure_with(0..15, &Options::default(), Some(&guests()));
        assert!(failure.is_none(), "{}", failure.map(|report| report.story()).unwrap_or_default());
    }

    #[test]
    fn wrong_deliveries_are_found_out() {
        for (mutant, rule) in [
            (Bug("RepeatMessage"), "channels"),
            (Bug("PublishLater"), "channels"),
            (Bug("KeepSubscription"), "channels"),
            (Bug("KeepSlow"), "channels"),
            (Bug("SkipRestarted"), "serving"),
        ] {
            let options = Options { mutant: Some(mutant), ..Options::default() };
            let failure = find_failure_with(0..20, &options, Some(&guests())).expect("the bug is found");
            assert!(failure.verdict.is_err_and(|violation| violation.checker == rule), "{mutant:?}");
        }
    }
}
