//! Tells a program about published messages, and about changes of the members and of the partitions of its own node.
//!
//! Changes have no queue. A `follower` compares the present state with the one that it has last reported, so a listener misses
//! nothing that still matters, and costs nothing while it does not wait.

mod difference;
mod follower;
mod members;
mod messages;
mod partitions;

pub(crate) use follower::is_stopping;
pub use members::{MemberEvent, MemberEvents, member_events};
pub use messages::{Subscription, publish, subscribe};
pub(crate) use partitions::current;
pub use partitions::{Partition, PartitionEvent, PartitionEvents, partition_events, partition_of};
