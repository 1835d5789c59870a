//! What a program hears from its node: published messages, and changes of members and of its own partitions.

use slipring_model::Error;
pub use slipring_model::NodeId;
pub use slipring_node::Received;
pub use slipring_node::events::{
    MemberEvent, MemberEvents, Partition, PartitionEvent, PartitionEvents, Subscription,
};
use slipring_node::{TopicKind, events};
use slipring_service::IntoBytes;

use crate::bucket::Bucket;
use crate::node::Node;

impl Node {
    /// Sends a message to the subscribers of a channel on all nodes, as Redis' `PUBLISH` does. Returns the number of subscribers
    /// that have received it.
    ///
    /// Nothing is stored, so the subscribers of an unreachable node miss the message.
    ///
    /// # Errors
    /// `Invalid` if the name or the message is too long, and `Unavailable` if the node has stopped. Nothing was sent.
    pub async fn publish(&self, channel: impl IntoBytes, message: impl IntoBytes) -> Result<u64, Error> {
        events::publish(self.member(), channel.into_bytes(), message.into_bytes()).await
    }

    /// Subscribes to channels, as Redis' `SUBSCRIBE` does.
    ///
    /// ```
    /// # use slipring_core::prelude::*;
    /// async fn print_news(node: &Node) -> Result<(), Error> {
    ///     let mut news = node.subscribe(["news"]).await?;
    ///     while let Some(received) = news.next().await? {
    ///         println!("{:?}", received.message);
    ///     }
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// `Invalid` unless there are 1 to 1,000 names of at most 4096 bytes. `Overloaded` if the node has no memory for them.
    pub async fn subscribe(
        &self,
        channels: impl IntoIterator<Item = impl IntoBytes>,
    ) -> Result<Subscription, Error> {
        let names = channels.into_iter().map(IntoBytes::into_bytes).collect();
        events::subscribe(self.member(), TopicKind::Channel, names).await
    }

    /// Subscribes to all channels that match patterns, as Redis' `PSUBSCRIBE` does. A message arrives once for each pattern that
    /// it matches.
    ///
    /// # Errors
    /// Those of [`Node::subscribe`].
    pub async fn subscribe_patterns(
        &self,
        patterns: impl IntoIterator<Item = impl IntoBytes>,
    ) -> Result<Subscription, Error> {
        let names = patterns.into_iter().map(IntoBytes::into_bytes).collect();
        events::subscribe(self.member(), TopicKind::Pattern, names).await
    }

    /// Follows the members of the cluster, beginning with the current ones.
    #[must_use]
    pub fn member_events(&self) -> MemberEvents {
        events::member_events(self.member())
    }
}

impl Bucket {
    /// Follows the partitions of this bucket that this node holds, beginning with the current ones.
    #[must_use]
    pub fn partition_events(&self) -> PartitionEvents {
        events::partition_events(&self.node, self.id)
    }

    /// The partition to which a key belongs now.
    ///
    /// # Errors
    /// `Invalid` if the bucket was deleted.
    pub fn partition_of(&self, key: impl AsRef<[u8]>) -> Result<Partition, Error> {
        events::partition_of(&self.node, self.id, key.as_ref())
    }
}
