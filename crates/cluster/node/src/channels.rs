//! Publish/subscribe: messages to all clients of the cluster that listen to a channel.
//!
//! A node passes each message to its own subscribers and to every other member. Nothing is stored. A message arrives at
//! most once, and the messages of one publisher to one channel arrive in their order.

mod census;
mod counts;
mod demand;
mod hub;
mod inbox;
mod key_events;
mod peers;
mod publisher;

pub use hub::{Delivery, Subscriber, Subscriptions};
pub use inbox::{Inbox, Received};
pub use publisher::{Channels, LocalChannels, Receivers, SubscriberCounter};
pub use slipring_wire::{Topic, TopicKind};
