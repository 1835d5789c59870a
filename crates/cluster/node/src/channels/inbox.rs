//! Messages for a subscriber in this process, in a bounded queue.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_accounts::Right;
use slipring_clients::{ClientMemory, Held};
use slipring_model::{Error, ErrorKind, planted};
use slipring_wire::{Topic, TopicKind};
use tokio::sync::Notify;

use crate::channels::counts::Counts;
use crate::channels::hub::{Delivery, Subscriber, Subscriptions};
use crate::channels::publisher::Channels;

/// The most bytes of waiting messages, apart from a single larger one.
const WAITING_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The approximate memory of a waiting message apart from its bytes.
const MESSAGE_BYTES: usize = 128;
/// The most topics of one inbox.
const TOPICS_MAX: usize = 1_000;

/// A message that a subscriber has received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// The channel.
    pub channel: Bytes,
    /// The message.
    pub message: Bytes,
}

/// The messages for one subscriber. Dropping it ends its subscriptions.
pub struct Inbox {
    queue: Arc<Queue>,
    subscriptions: Subscriptions,
    _held: Held,
}

struct Queue {
    waiting: Mutex<Waiting>,
    arrived: Notify,
    counts: Arc<Counts>,
}

struct Waiting {
    messages: VecDeque<Received>,
    held: Held,
    /// The subscriber was too slow, and has missed messages.
    is_over: bool,
}

impl Waiting {
    fn add(&mut self, received: Received) -> bool {
        let bytes = self.held.bytes() + bytes_of(&received);
        // Planted bug: all messages for a slow subscriber are kept.
        let has_room = self.messages.is_empty() || bytes <= WAITING_BYTES_MAX || planted("KeepSlow");
        if self.is_over || !has_room || !self.held.try_set(bytes) {
            self.messages = VecDeque::new();
            self.held.set(0);
            self.is_over = true;
            return false;
        }
        self.messages.push_back(received);
        true
    }

    fn take(&mut self) -> Option<Received> {
        let received = self.messages.pop_front()?;
        self.held.set(self.held.bytes() - bytes_of(&received));
        Some(received)
    }
}

fn bytes_of(received: &Received) -> usize {
    MESSAGE_BYTES + received.channel.len() + received.message.len()
}

impl Subscriber for Queue {
    fn receive(&self, Delivery { channel, message, .. }: Delivery<'_>) -> bool {
        // Copies, so that a short message does not keep a large buffer in memory.
        let [channel, message] = [channel, message].map(|bytes| Bytes::copy_from_slice(bytes));
        let mut waiting = self.waiting.lock();
        let (was_over, is_taken) = (waiting.is_over, waiting.add(Received { channel, message }));
        drop(waiting);
        if !is_taken && !was_over {
            self.counts.end_slow();
        }
        self.arrived.notify_one();
        is_taken
    }
}

impl Inbox {
    /// Waits until the other nodes send the messages of all topics.
    pub(crate) async fn settled(&self) {
        for topic in self.subscriptions.topics() {
            self.subscriptions.settled(topic).await;
        }
    }

    /// Waits for the next message. Returns `None` once the subscriber has missed messages, because it was too slow.
    pub async fn next(&mut self) -> Option<Received> {
        loop {
            let (received, is_over) = {
                let mut waiting = self.queue.waiting.lock();
                (waiting.take(), waiting.is_over)
            };
            if received.is_some() || is_over {
                return received;
            }
            self.queue.arrived.notified().await;
        }
    }
}

impl Channels {
    /// Subscribes to some topics. The subscriptions and the waiting messages count in `memory`.
    ///
    /// # Errors
    /// - `Invalid`: there are too many topics, or a name is too long.
    /// - `Forbidden`: the client may not receive these messages.
    /// - `Overloaded`: there is no memory for them.
    pub fn subscribe(&self, topics: &[Topic], memory: &ClientMemory) -> Result<Inbox, Error> {
        let counts = Arc::clone(&self.hub.counts);
        check_topics(topics).inspect_err(|error| counts.refuse(error))?;
        let waiting = Waiting { messages: VecDeque::new(), held: memory.held(), is_over: false };
        let queue = Arc::new(Queue { waiting: Mutex::new(waiting), arrived: Notify::new(), counts });
        let mut subscriptions = self.subscriptions(Arc::clone(&queue) as Arc<dyn Subscriber>);
        for topic in topics {
            subscriptions.add(topic)?;
        }
        let held = memory.hold(subscriptions.bytes()).inspect_err(|error| queue.counts.refuse(error))?;
        Ok(Inbox { queue, subscriptions, _held: held })
    }
}

fn check_topics(topics: &[Topic]) -> Result<(), Error> {
    if topics.len() > TOPICS_MAX {
        let message = format!("a subscription has at most {TOPICS_MAX} channels and patterns");
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    let names: Vec<_> =
        topics.iter().map(|topic| (topic.name.as_ref(), topic.kind == TopicKind::Pattern)).collect();
    slipring_accounts::check(Right::Subscribe, None, &[], &names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_subscriber_keeps_no_memory() {
        let memory = ClientMemory::new(usize::MAX / 2);
        let mut waiting = Waiting { messages: VecDeque::new(), held: memory.held(), is_over: false };
        let message = |bytes: usize| Received { channel: "c".into(), message: vec![0; bytes].into() };
        assert!(waiting.add(message(2 * WAITING_BYTES_MAX)), "a single message may be large");
        assert!(waiting.take().is_some() && memory.bytes() == 0);
        assert!((0..3).all(|_| waiting.add(message(WAITING_BYTES_MAX / 4))));
        assert!(!waiting.add(message(WAITING_BYTES_MAX / 4)) && !waiting.add(message(0)));
        assert_eq!((memory.bytes(), waiting.take(), waiting.is_over), (0, None, true));
    }
}
