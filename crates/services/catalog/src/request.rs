//! The requests of the service, and their answers. New variants must come at the end, and fields must not change.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use slipring_model::NodeId;

use crate::record::{
    Actor, Attributes, Body, Coding, Event, Extent, ExtentId, Id, Info, Part, ShardId, Stream, Totals,
    Upload, Written,
};

/// A request. It has no JSON form, so no client can forge a record.
#[derive(Clone, Debug, Serialize)]
pub struct Call(pub Request);

/// The state of a name that a write needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Condition {
    /// Any state.
    #[default]
    None,
    /// The name has no blob.
    Absent,
    /// The name has a blob with this entity tag. `*` stands for any.
    Etag(String),
}

/// A request. Those with a limit may return fewer items, if they are large.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Request {
    /// Returns the blob with a name.
    Get { name: Bytes },
    /// Returns the blobs with a prefix, from a name on.
    List { prefix: Bytes, from: Bytes, limit: u32 },
    /// Gives a name a blob, and closes its stream.
    Put { name: Bytes, id: Id, body: Body, attributes: Attributes, condition: Condition },
    /// Deletes a blob. Returns it.
    Delete { name: Bytes, condition: Condition },
    /// Begins an upload in parts.
    BeginUpload { id: Id, name: Bytes, attributes: Attributes },
    /// Returns uploads, from an id on.
    Uploads { from: Id, limit: u32 },
    /// Returns an upload with its parts, from a number on.
    Parts { upload: Id, name: Bytes, from: u32, limit: u32 },
    /// Gives an upload a part, and closes its stream.
    PutPart { upload: Id, name: Bytes, number: u32, written: Written, attributes: Attributes },
    /// Ends an upload with a blob of some parts, each with its number and its entity tag.
    Complete {
        upload: Id,
        name: Bytes,
        parts: Vec<(u32, String)>,
        attributes: Attributes,
        condition: Condition,
    },
    /// Ends an upload without a blob.
    Abort { upload: Id, name: Bytes },
    /// Plans the first shards of an extent. The first extent opens its stream, for a node and its start.
    Reserve { extent: ExtentId, planned: Vec<ShardId>, by: (NodeId, u64) },
    /// Notes progress of an open stream.
    Touch { stream: Id },
    /// Sends a stream to the trash, if it is still open.
    Abandon { stream: Id },
    /// Plans new shards in place of any earlier plan, if the extent still has these.
    Plan { extent: ExtentId, present: Vec<ShardId>, planned: Vec<ShardId> },
    /// Replaces the shards of an extent, if it still has this plan. Returns those that it no longer names.
    Switch { extent: ExtentId, planned: Vec<ShardId>, coding: Coding },
    /// Notes that a shard is damaged. Refused if the record knows that, or has no such shard.
    Mark { extent: ExtentId, shard: ShardId },
    /// Returns extents, from an id on.
    Extents { from: ExtentId, limit: u32 },
    /// Returns those of some extents that exist.
    Find(Vec<ExtentId>),
    /// Returns the counters, some open streams, and the time of the oldest trash.
    Poll,
    /// Removes some records of the trash from before a time. Returns their shards.
    Collect { before_ms: u64 },
    /// Refuses new blobs for some time, if the bucket has none. Its deletion then loses no acknowledged one.
    Close { for_ms: u64 },
    /// Returns the bucket settings whose names have a prefix.
    Settings { prefix: String },
    /// Changes some bucket settings. An empty value removes its setting.
    Configure(BTreeMap<String, Bytes>),
    /// Replaces the tags of a blob, unless its attributes would exceed a size.
    Tag { name: Bytes, tags: BTreeMap<String, String>, bytes_max: u32 },
    /// Deletes a blob if the lifecycle rules let it expire by a time. Returns it.
    Expire { name: Bytes, now_ms: u64 },
    /// Aborts an upload in parts if the lifecycle rules let it expire by a time.
    ExpireUpload { upload: Id, now_ms: u64 },
    /// Runs another request, and names its actor in the journal. See [`Request::by`].
    By { actor: Actor, request: Bytes },
    /// Replaces the pins of a node: the collector spares the blobs with these first streams for some time.
    Pin { holder: Id, sequence: u64, streams: Vec<Id>, for_ms: u64 },
    /// Begins a snapshot of all names, with a lease.
    BeginSnapshot { snapshot: Id, for_ms: u64 },
    /// Renews the lease of a snapshot.
    RenewSnapshot { snapshot: Id, for_ms: u64 },
    /// Ends a snapshot, if it exists.
    EndSnapshot { snapshot: Id },
    /// As `Get`, in a snapshot.
    GetAt { snapshot: Id, name: Bytes },
    /// As `List`, in a snapshot. A page may be empty although more follow.
    ListAt { snapshot: Id, from: Bytes, limit: u32 },
    /// Records all later changes in the journal. Returns its revision.
    OpenJournal { reader: u64 },
    /// Stops that recording, unless another reader has opened the journal since.
    CloseJournal { reader: u64 },
    /// Returns the events after a revision.
    Events { after: u64, limit: u32 },
    /// Removes some events up to a revision.
    TrimJournal { until: u64 },
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Answer {
    /// To requests that return nothing.
    Done,
    /// To `Get`.
    Blob(Option<(Info, Body)>),
    /// To `Put`, `PutPart`, `Complete` and `Delete`.
    Info(Option<Info>),
    /// To `List`, with the name of the next blob.
    Blobs(Vec<(Bytes, Info)>, Option<Bytes>),
    /// To `Uploads`.
    Uploads(Vec<Upload>),
    /// To `Parts`.
    Parts(Upload, Vec<Part>),
    /// To `Extents` and `Find`.
    Extents(Vec<(ExtentId, Extent)>),
    /// To `Switch` and `Collect`.
    Unnamed(Vec<(ExtentId, ShardId)>),
    /// To `Poll`.
    State { totals: Totals, streams: Vec<(Id, Stream)>, trashed_ms: Option<u64> },
    /// Nothing was done.
    Refused(Refusal),
    /// To `Settings`.
    Settings(BTreeMap<String, Bytes>),
    /// To `OpenJournal` and `Events`, with the revision of the journal.
    Events { revision: u64, events: Vec<Event> },
}

/// The reason why a request has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The name has a blob that does not meet the condition.
    Condition,
    /// The condition needs a blob, and the name has none.
    NoBlob,
    /// The upload in parts has ended, or belongs to another name.
    NoUpload,
    /// The part with this number is missing, is out of order, or has another entity tag.
    Part(u32),
    /// The stream was abandoned.
    Abandoned,
    /// The record of the extent has changed.
    Outdated,
    /// The blob has too many extents.
    TooLarge,
    /// The bucket has blobs.
    NotEmpty,
    /// The bucket is about to be deleted.
    Closed,
    /// The snapshot has ended, or never began.
    NoSnapshot,
    /// The bucket has its maximum of snapshots.
    TooManySnapshots,
}

impl Request {
    /// The same request with its actor. It is encoded, because a recursive type would let a malformed message overflow the stack.
    #[must_use]
    pub fn by(&self, actor: Actor) -> Self {
        Self::By { actor, request: postcard::to_vec(self).expect("requests are plain data").into() }
    }

    /// Whether a full disk accepts the request: it removes data, or a reader or a backup needs it.
    pub(crate) fn consumes(&self) -> bool {
        matches!(
            self,
            Self::Delete { .. }
                | Self::Abort { .. }
                | Self::Abandon { .. }
                | Self::Collect { .. }
                | Self::Close { .. }
                | Self::Expire { .. }
                | Self::ExpireUpload { .. }
                | Self::Pin { .. }
                | Self::BeginSnapshot { .. }
                | Self::RenewSnapshot { .. }
                | Self::EndSnapshot { .. }
                | Self::CloseJournal { .. }
                | Self::TrimJournal { .. }
        )
    }

    pub(crate) fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Get { .. }
                | Self::List { .. }
                | Self::Uploads { .. }
                | Self::Parts { .. }
                | Self::Extents { .. }
                | Self::Find(_)
                | Self::Poll
                | Self::GetAt { .. }
                | Self::ListAt { .. }
                | Self::Events { .. }
                | Self::Settings { .. }
        )
    }
}

impl<'d> Deserialize<'d> for Call {
    fn deserialize<D: Deserializer<'d>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            return Err(D::Error::custom("only the nodes may call it, so use /v1/blobs"));
        }
        Request::deserialize(from).map(Self)
    }
}
