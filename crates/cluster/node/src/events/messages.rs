//! Publish/subscribe for a program, on the channels that Redis clients use.

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};
use slipring_tasks::Boxed;
use slipring_wire::{Topic, TopicKind};
use tokio::sync::watch;

use super::follower::is_stopping;
use crate::channels::{Inbox, Received};
use crate::node::Node;

/// The messages of some channels or patterns. Dropping it unsubscribes.
pub struct Subscription {
    /// `None` once the subscriber has missed messages.
    inbox: Option<Inbox>,
    stopping: watch::Receiver<bool>,
    ended: watch::Receiver<Option<String>>,
}

/// Sends a message to the subscribers of a channel on all nodes. Returns the number of those that have received it.
///
/// # Errors
/// `Invalid`: the name or the message is too long. `Unavailable`: the node has stopped. Nothing was sent.
pub fn publish(node: &Node, channel: Bytes, message: Bytes) -> Boxed<'_, Result<u64, Error>> {
    Boxed::new(async move {
        if is_stopping(node) {
            return Err(Error::unavailable("the node has stopped; nothing was sent"));
        }
        let topic = Topic { kind: TopicKind::Channel, name: channel };
        let receivers = node.running.channels.publish(topic, message)?;
        Ok(receivers.count().await)
    })
}

/// Subscribes to channels or patterns.
///
/// # Errors
/// `Invalid`: there is no name or too many, or a name is too long. `Overloaded`: the node has no memory for them.
pub fn subscribe(node: &Node, kind: TopicKind, names: Vec<Bytes>) -> Boxed<'_, Result<Subscription, Error>> {
    Boxed::new(async move {
        if names.is_empty() {
            return Err(Error::new(
                ErrorKind::Invalid,
                "a subscription needs at least one channel or pattern",
            ));
        }
        let topics: Vec<Topic> = names.into_iter().map(|name| Topic { kind, name }).collect();
        let running = &node.running;
        let inbox = running.channels.subscribe(&topics, &running.requests.clients.memory)?;
        inbox.settled().await;
        Ok(Subscription {
            inbox: Some(inbox),
            stopping: running.stopping.subscribe(),
            ended: running.local.peering.tasks.ended(),
        })
    })
}

impl Subscription {
    /// Waits for the next message. Returns `None` once the node stops. A cancelled call loses no message.
    ///
    /// # Errors
    /// `Overloaded`: more than 32 MiB of messages were waiting, or the node had no memory for them. They are lost, and the
    /// subscription has ended.
    pub async fn next(&mut self) -> Result<Option<Received>, Error> {
        if let Some(inbox) = &mut self.inbox {
            let received = tokio::select! {
                biased;
                received = inbox.next() => received,
                _ = self.stopping.wait_for(|is_stopping| *is_stopping) => return Ok(None),
                _ = self.ended.wait_for(Option::is_some) => return Ok(None),
            };
            if received.is_some() {
                return Ok(received);
            }
        }
        self.inbox = None;
        let message =
            "the subscriber was too slow, and has missed messages; subscribe again, and take them faster";
        Err(Error::new(ErrorKind::Overloaded, message))
    }
}

impl std::fmt::Debug for Subscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscription").finish_non_exhaustive()
    }
}
