//! The requests between peers.
//!
//! New kinds are added at the end and fields never change: a peer of another version refuses a message that it does not
//! know, and keeps the connection. Each request has a type of its own, and [`Question`](crate::Question) names its answer.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, Moment, NodeId, Position, Room, Signature, StorageId};
use slipring_service::{SavedRecord, Scope, Search};

use crate::backup::{Load, Save};
use crate::batch::{DigestMany, ExecuteMany, Packed, StoreMany};
use crate::claim::Claim;
use crate::handoff::{CountHeld, HandOff};
use crate::inspect::{Inspect, ListConflicts, Restore};
use crate::publish::{Publish, SkipEvents, Subscribed, SubscriberCounts};
use crate::purge::{CompareClusters, Confirm, Survey};
use crate::usage::{MeasureKeys, SampleKeys};

/// A request, as it travels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Merge a cell into the replica's copy.
    Store(Store),
    /// The whole cell of a key.
    Fetch(Fetch),
    /// The digest of a key's cell.
    Digest(Digest),
    /// Coordinate a client's request.
    Execute(Execute),
    /// Live keys of a range.
    Scan(Scan),
    /// The number of live keys in some partitions.
    Count(Count),
    /// Keeps the numbers of the later variants.
    Retired(Retired),
    /// Compare one page of keys and digests.
    Digests(Digests),
    /// A message of the layout group, opaque here.
    Layout(Bytes),
    /// A node asks to join; its descriptor as JSON.
    Join(Bytes),
    /// Facts that only the node itself knows.
    Status,
    /// The sender stops, and stays a member.
    Goodbye,
    /// The cells of a range that the sender takes over.
    Pull(Pull),
    /// Which partitions the receiver has taken over.
    Moves,
    /// A node that belongs to no cluster introduces itself, as JSON.
    Introduce(Bytes),
    /// The time on the receiver's wall clock.
    Clock,
    /// The receiver has started since from a later copy of its data directory, as its own signature proves: it must stop.
    LaterStart(StartProof),
    /// The members by the receiver's layout.
    Members,
    /// As `Store`, for a write that must win over every value acknowledged before it.
    Overwrite(Store),
    /// How much more the sender's stores take; told when it changes, and again while it is little. Has no answer.
    Room(StoreRooms),
    /// Delete the keys of a page of a range, here and on the other replicas.
    Clear(Clear),
    /// Merge the cells of a range after its keys were deleted.
    MergeCleared(MergeCleared),
    /// The first cells of a key.
    First(First),
    /// A message for subscribers.
    Publish(Publish),
    /// The topics with subscribers.
    Subscribed(Subscribed),
    /// The digests of several keys.
    DigestMany(DigestMany),
    /// Merge several cells. The reply is `Stored` if that is true for all of them, and otherwise `Acks`.
    StoreMany(StoreMany),
    /// Coordinate several requests. The reply is `ExecutedMany`, or one refusal for all of them.
    ExecuteMany(ExecuteMany),
    /// Remove keys from a cache.
    Invalidate(Invalidate),
    /// The sender needs no events of keys for a while.
    SkipEvents(SkipEvents),
    /// A message about a shard of a strong bucket, opaque here. If it has an answer, that is `Executed`.
    ///
    /// The bytes begin with the bucket and the number of the shard.
    Shard(Bytes),
    /// Compare whole keys.
    Compare(Compare),
    /// The sums of some ranges.
    Sums(Sums),
    /// The state of the purge.
    Survey(Survey),
    /// Make replicas equal for the purge.
    Confirm(Confirm),
    /// Make clusters equal for the purge.
    CompareClusters(CompareClusters),
    /// The state of a copy of a key.
    Inspect(Inspect),
    /// Values of the conflict journal.
    ListConflicts(ListConflicts),
    /// Write one of those again.
    Restore(Box<Restore>),
    /// Records for a backup.
    Save(Save),
    /// Write records of a backup.
    Load(Load),
    /// The most used keys of the next second.
    SampleKeys(SampleKeys),
    /// The largest keys of a range.
    MeasureKeys(MeasureKeys),
    /// A question of an application to itself on another node.
    Application(ToApplication),
    /// Leave the writes of a partition to the sender. The reply is `Done`.
    Claim(Claim),
    /// The agreed time. The reply is `Count` with Unix microseconds, or `Done` if no majority of the clocks has confirmed
    /// the time.
    AgreedTime,
    /// The subscribers of the sender have changed. The reply is `Done`.
    SubscriberCounts(SubscriberCounts),
    /// As `ExecuteMany`, where each request is a transaction.
    TransactMany(ExecuteMany),
    /// As `DigestMany`, where each row encodes the records that a transaction reads.
    DigestScopes(DigestMany),
    /// Take over the cells of a stand-in.
    HandOff(HandOff),
    /// The number of keys that wait for their handoff.
    CountHeld(CountHeld),
    /// A datagram of gossip, from a node without UDP. It has no reply.
    Gossip(Bytes),
    /// Several messages about shards, each with the bytes of a `Shard`. None has an answer.
    Shards(Packed<1>),
    /// Pass these messages on to the peer. It has no reply.
    Relay(Relay),
    /// These messages come from the peer. It has no reply.
    Relayed(Relay),
}

/// Messages between two members without a link, on their way through a third one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relay {
    /// The member at the other end.
    pub peer: NodeId,
    /// An encoded [`Frame`](crate::Frame).
    pub frame: Bytes,
}

/// A question to an application, opaque here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToApplication {
    /// The name of its service.
    pub service: String,
    /// The question.
    pub question: Bytes,
    /// Bulk data. It stands apart, so that the application need not copy it into the question.
    pub data: Bytes,
}

impl Request {
    /// The deadline of a write on the receiver's own clock.
    pub(crate) fn deadline(&self) -> Option<Moment> {
        match self {
            Self::Execute(Execute { deadline, .. })
            | Self::ExecuteMany(ExecuteMany { deadline, .. })
            | Self::TransactMany(ExecuteMany { deadline, .. })
            | Self::Clear(Clear { deadline, .. }) => *deadline,
            _ => None,
        }
    }

    /// Sets that deadline, if the request is of a kind that has one.
    pub(crate) fn set_deadline(&mut self, at: Moment) {
        if let Self::Execute(Execute { deadline, .. })
        | Self::ExecuteMany(ExecuteMany { deadline, .. })
        | Self::TransactMany(ExecuteMany { deadline, .. })
        | Self::Clear(Clear { deadline, .. }) = self
        {
            *deadline = Some(at);
        }
    }

    /// About how many bytes this request takes in a frame, without its fixed part.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Self::Store(Store { key, cell, .. }) | Self::Overwrite(Store { key, cell, .. }) => {
                key.len() + cell.len()
            }
            Self::Fetch(Fetch { key, more, .. }) | Self::Digest(Digest { key, more, .. }) => {
                key.len() + more.weight()
            }
            Self::DigestMany(many) | Self::DigestScopes(many) => many.keys.weight(),
            Self::StoreMany(StoreMany { cells, .. }) => cells.weight(),
            Self::ExecuteMany(many) | Self::TransactMany(many) => many.requests.weight(),
            Self::Execute(Execute { key, request, .. }) => key.len() + request.len(),
            Self::Layout(bytes)
            | Self::Shard(bytes)
            | Self::Join(bytes)
            | Self::Introduce(bytes)
            | Self::Gossip(bytes)
            | Self::Relay(Relay { frame: bytes, .. })
            | Self::Relayed(Relay { frame: bytes, .. }) => bytes.len(),
            Self::Shards(messages) => messages.weight(),
            Self::Digests(Digests { entries, .. }) | Self::Pull(Pull { entries, .. }) => {
                entries.iter().map(|(key, _)| key.len() + 12).sum()
            }
            Self::Retired(never) => match *never {},
            Self::Sums(Sums { ranges, .. }) => ranges.len() * 20,
            Self::First(First { key, search, .. }) => key.len() + search.from.len(),
            Self::Compare(Compare { keys, .. }) => keys.iter().map(|(key, _)| key.len() + 14).sum(),
            Self::Publish(Publish { topic, message }) => topic.name.len() + message.len(),
            Self::SubscriberCounts(report) => report.counts.iter().map(|(topic, _)| topic.name.len()).sum(),
            Self::Subscribed(Subscribed { names, .. }) => names.iter().map(|name| name.len() + 4).sum(),
            Self::Invalidate(Invalidate { keys, .. }) => keys.iter().map(|key| key.len() + 4).sum(),
            Self::Count(Count { partitions, .. }) => partitions.len() * 3,
            Self::MergeCleared(MergeCleared { cells, .. }) | Self::HandOff(HandOff { cells, .. }) => {
                cells.iter().map(|(key, cell)| key.len() + cell.len() + 8).sum()
            }
            Self::Confirm(Confirm { peers, .. }) => peers.len() * 68,
            Self::CompareClusters(CompareClusters { clusters, .. }) => clusters.len() * 5,
            Self::Inspect(Inspect { name, .. }) => name.len(),
            Self::ListConflicts(ListConflicts { header, .. }) => header.as_ref().map_or(0, Bytes::len),
            Self::Restore(restore) => restore.0.name.len() + restore.0.value.len() + 80,
            Self::Application(ToApplication { question, data, .. }) => question.len() + data.len(),
            Self::Load(Load { records, .. }) => records.iter().map(SavedRecord::bytes).sum(),
            Self::Scan(_)
            | Self::Claim(_)
            | Self::Save(_)
            | Self::Survey(_)
            | Self::CountHeld(_)
            | Self::SampleKeys(_)
            | Self::MeasureKeys(_)
            | Self::Clear(_)
            | Self::SkipEvents(_)
            | Self::Status
            | Self::Goodbye
            | Self::Moves
            | Self::Clock
            | Self::AgreedTime
            | Self::Members
            | Self::Room(_) => 0,
            Self::LaterStart(_) => 200,
        }
    }
}

/// A cell to merge into a replica's copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Store {
    /// The key's bucket.
    pub bucket: BucketId,
    /// The sender's layout. A replica refuses one that is older than its copy.
    pub epoch: u64,
    /// The key.
    pub key: Bytes,
    /// The encoded cell. For a transaction, the bundle of all cells that it changed.
    pub cell: Bytes,
}

/// Asks for the cell of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// The key's bucket.
    pub bucket: BucketId,
    /// The sender's layout.
    pub epoch: u64,
    /// The key.
    pub key: Bytes,
    /// Further records. If there are any, the reply has a bundle.
    pub more: Scope,
}

/// Asks for the digest of a key's cell.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The key's bucket.
    pub bucket: BucketId,
    /// The sender's layout.
    pub epoch: u64,
    /// The key.
    pub key: Bytes,
    /// Further records. If there are any, the digest is that of a bundle.
    pub more: Scope,
}

/// A client's request, for the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Execute {
    /// The key's bucket.
    pub bucket: BucketId,
    /// The sender's layout.
    pub epoch: u64,
    /// Answers that a read waits for; 0 for those of the bucket.
    pub read_acks: u8,
    /// Acknowledgements that a write waits for; 0 for those of the bucket.
    pub write_acks: u8,
    /// Milliseconds that the client still waits.
    pub deadline_ms: u32,
    /// The key.
    pub key: Bytes,
    /// The request, as the bucket's service encodes it, or all requests of a transaction.
    pub request: Bytes,
    /// Whether it is a transaction.
    pub is_transaction: bool,
    /// The deadline on the receiver's own clock. It travels after the message.
    #[serde(skip)]
    pub deadline: Option<Moment>,
}

/// Asks for the live keys of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// The bucket.
    pub bucket: BucketId,
    /// First position.
    pub from: Position,
    /// Last position.
    pub to: Position,
    /// The most keys in the answer, except for keys that share a position.
    pub limit: u32,
}

/// Asks for the number of live keys of some partitions, of a ring with `1 << bits` of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// The bucket.
    pub bucket: BucketId,
    /// The number of bits of a position that name its partition.
    pub bits: u8,
    /// The partitions.
    pub partitions: Vec<u16>,
    /// Whether only keys that will expire count.
    pub is_ending: bool,
}

/// Asks for the sums of some ranges. Each lies within one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sums {
    /// The bucket.
    pub bucket: BucketId,
    /// The first and the last position of each range.
    pub ranges: Vec<(Position, Position)>,
}

/// The content of a message that no supported release sends. No bytes decode to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retired {}

/// One page of keys and digests, for comparison.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digests {
    /// The bucket.
    pub bucket: BucketId,
    /// First position of the page.
    pub from: Position,
    /// Last position of the page.
    pub to: Position,
    /// Keys and the digests of their cells.
    pub entries: Vec<(Bytes, u64)>,
}

/// Asks for the cells of a range that the sender lacks or has in another version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pull {
    /// The bucket.
    pub bucket: BucketId,
    /// The layout of the move. A receiver with an older layout answers once it has this one.
    pub epoch: u64,
    /// First position.
    pub from: Position,
    /// Last position, of the same partition.
    pub to: Position,
    /// Keys of the range that the sender has, and the digests of their cells.
    pub entries: Vec<(Bytes, u64)>,
}

/// Deletes the keys of a range, page by page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clear {
    /// The bucket.
    pub bucket: BucketId,
    /// First position.
    pub from: Position,
    /// Last position.
    pub to: Position,
    /// The deadline on the receiver's own clock. It travels after the message.
    #[serde(skip)]
    pub deadline: Option<Moment>,
}

/// Keys of which a cache may hold a replaced value, because the sender has evicted the newer one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invalidate {
    /// The bucket.
    pub bucket: BucketId,
    /// The names of the records.
    pub keys: Vec<Bytes>,
}

/// The cells of a range after its keys were deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeCleared {
    /// The bucket.
    pub bucket: BucketId,
    /// The sender's layout.
    pub epoch: u64,
    /// First position.
    pub from: Position,
    /// Last position, of the same partition.
    pub to: Position,
    /// Keys and cells, in the order of positions.
    pub cells: Vec<(Bytes, Bytes)>,
}

/// Asks for the places of the first cells of a key, in the order of its service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct First {
    /// The key's bucket.
    pub bucket: BucketId,
    /// The sender's layout.
    pub epoch: u64,
    /// The name of the key's header.
    pub key: Bytes,
    /// The cells to find.
    pub search: Search,
}

/// Asks in which slices of their cells some keys of one slot differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// Their bucket.
    pub bucket: BucketId,
    /// The sender's layout.
    pub epoch: u64,
    /// The names of their headers, and the digests of the sender's copies.
    pub keys: Vec<(Bytes, u64)>,
}

/// A start of a node, with the node's own signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartProof {
    /// The data directory.
    pub storage: StorageId,
    /// How often it had started.
    pub incarnation: u64,
    /// Drawn at that start.
    pub boot: u64,
    /// The node's own.
    pub signature: Signature,
}

/// The room of one node's stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRooms {
    /// On its disk.
    pub disk: Room,
    /// In its memory.
    pub memory: Room,
}
