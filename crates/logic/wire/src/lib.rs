//! Frames between peers: their encoding, versions and limits.
//!
//! Pure. A frame carries several messages, each with its length. A receiver can skip a message of an unknown
//! kind and read the others.

mod backup;
mod batch;
mod claim;
mod frame;
mod greeting;
mod handoff;
mod inspect;
mod message;
mod order;
mod publish;
mod purge;
mod question;
mod reply;
mod request;
mod sorted;
mod status;
mod usage;

pub use backup::{Load, LogMark, Save, SavedEntry, SavedPage, ShardedBucket, SnapshotStep};
pub use batch::{Ack, DigestMany, ExecuteMany, Packed, Packer, StoreMany};
pub use claim::Claim;
pub use frame::{DecodeError, Frame, PROTOCOL_VERSION, PROTOCOL_VERSIONS};
pub use greeting::{Greeting, Hello};
pub use handoff::{CountHeld, HandOff};
pub use inspect::{Inspect, Inspected, ListConflicts, LostValue, Restore, Winner};
pub use message::Message;
pub use order::Overtaking;
pub use publish::{Publish, SkipEvents, Subscribed, SubscriberCounts, Topic, TopicKind};
pub use purge::{CompareClusters, Confirm, Stock, Stocks, Survey};
pub use question::{Question, Unanswered, WhichMembers};
pub use reply::{Cleared, Differences, Keys, Members, Page, Places, Reply, Slices};
pub use request::{
    Clear, Compare, Count, Digest, Digests, Execute, Fetch, First, Invalidate, MergeCleared, Pull, Relay,
    Request, Retired, Scan, StartProof, Store, StoreRooms, Sums, ToApplication,
};
pub use sorted::{
    BatchRequest, BulkRequest, CopyRequest, MemberRequest, NewcomerRequest, RangeRequest, Sorted,
};
pub use status::{BucketFigures, GroupPlace, OwnLag, OwnLoad, OwnShard, OwnStatus, ShardLoad};
pub use usage::{HotKey, LargeKey, MeasureKeys, MeasuredKeys, SampleKeys, most_used};
