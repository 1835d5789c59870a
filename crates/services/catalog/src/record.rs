//! The records of the catalog. They are stored in postcard, so their fields must not change without a new version in `tables`.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::erasure::{Code, Content, Hash, Shape};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::NodeId;

/// The random id of a stream, or of an upload in parts. Its text has 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Id(pub [u8; 16]);

/// An extent of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExtentId {
    /// The stream.
    pub stream: Id,
    /// The number of the extent, from 0.
    pub index: u32,
}

/// One placed shard of an extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShardId {
    /// The node with its file.
    pub node: NodeId,
    /// Drawn for this placement, so that the name of a file never returns.
    pub tag: u64,
}

/// A shard that was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// Its place.
    pub id: ShardId,
    /// Whether it is missing, or has a wrong piece. Its other pieces may still help.
    pub is_damaged: bool,
}

/// The shards of an extent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coding {
    /// The content of the extent.
    pub content: Content,
    /// The code.
    pub code: Code,
    /// The hash of the hashes of the parity.
    pub parity: Hash,
    /// The data shards, and then the parity shards.
    pub shards: Vec<Shard>,
}

/// The record of an extent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// `None` until the first shards are synced.
    pub coding: Option<Coding>,
    /// The shards that an upload or a repair is writing.
    pub planned: Vec<ShardId>,
}

/// A stream that is still open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    /// The node that writes it.
    pub node: NodeId,
    /// The start of that node.
    pub incarnation: u64,
    /// The Unix millisecond of its last progress.
    pub touched_ms: u64,
}

/// The data that a client stores beside a blob or a part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// The entity tag, without quotes. If it is empty, the blob gets one from its root.
    pub etag: String,
    /// Headers such as `content-type`, with names in lower case.
    pub headers: BTreeMap<String, String>,
}

/// A blob without its bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Info {
    /// Its size.
    pub bytes: u64,
    /// The hash of its content.
    pub root: Hash,
    /// The Unix millisecond of its write.
    pub modified_ms: u64,
    /// Its entity tag and its headers.
    pub attributes: Attributes,
}

/// A stream with all its extents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The stream.
    pub stream: Id,
    /// The content of each extent.
    pub extents: Vec<Content>,
}

/// The place of the bytes of a blob.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// The bytes of a small blob.
    Inline(Bytes),
    /// One stream for each part.
    Streams(Vec<Written>),
}

/// An upload in parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// Its id.
    pub id: Id,
    /// The name of the blob.
    pub name: Bytes,
    /// The attributes from its beginning.
    pub attributes: Attributes,
    /// The Unix millisecond of its beginning.
    pub began_ms: u64,
    /// The Unix millisecond of its last part.
    pub touched_ms: u64,
}

/// A part of an upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Its number.
    pub number: u32,
    /// Its size, time and attributes.
    pub info: Info,
    /// Its stream.
    pub written: Written,
}

/// The counters of a catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// The blobs.
    pub blobs: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Rises with each change of an extent.
    pub changes: u64,
}

/// The blobs that the readers on one node have open.
#[derive(Serialize, Deserialize)]
pub(crate) struct Pins {
    /// Rises with each request of that node.
    pub(crate) sequence: u64,
    pub(crate) until_ms: u64,
    /// The first stream of each blob.
    pub(crate) streams: Vec<Id>,
}

/// The state of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Snapshot {
    Leased {
        until_ms: u64,
    },
    /// The collector is removing its records.
    Ended,
}

/// Who changes a blob.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Actor {
    /// A program that embeds a node, and has no user.
    Library,
    /// A client of a port.
    Client {
        /// The name of its user.
        user: String,
        /// Its network address.
        address: String,
    },
    /// A lifecycle rule of the bucket.
    Lifecycle,
    /// The restore of a backup.
    Restore,
}

/// What has happened to a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// It was written, perhaps in place of another blob.
    Put,
    /// It was deleted.
    Delete,
    /// Its tags were replaced, which can make it expire.
    Tag,
}

/// One change in the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Its number in the journal, from 1.
    pub revision: u64,
    /// Its Unix millisecond.
    pub at_ms: u64,
    /// `None` if the node of the client had not yet learned that all members are upgraded.
    pub actor: Option<Actor>,
    /// The change.
    pub action: Action,
    /// The name of the blob.
    pub name: Bytes,
    /// The size of the blob.
    pub bytes: u64,
    /// The hash of its content.
    pub root: Hash,
}

/// The state of the journal.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Journal {
    /// The reader for which changes are recorded.
    pub(crate) reader: Option<u64>,
    /// The revision of the last event.
    pub(crate) revision: u64,
}

impl ExtentId {
    /// The id as bytes, in the order of the ids.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        [&self.stream.0[..], &self.index.to_be_bytes()].concat()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (stream, index) = bytes.split_first_chunk()?;
        Some(Self { stream: Id(*stream), index: u32::from_be_bytes(index.try_into().ok()?) })
    }
}

impl Coding {
    /// The size and the code.
    #[must_use]
    pub fn shape(&self) -> Shape {
        Shape { code: self.code, bytes: self.content.bytes }
    }

    /// The places of its shards.
    pub fn ids(&self) -> impl Iterator<Item = ShardId> {
        self.shards.iter().map(|shard| shard.id)
    }
}

impl Extent {
    /// All shards that the record names.
    pub fn named(&self) -> impl Iterator<Item = ShardId> {
        self.coding.iter().flat_map(Coding::ids).chain(self.planned.iter().copied())
    }
}

impl Body {
    /// The content of each extent. An inline blob counts as one.
    #[must_use]
    pub fn extents(&self) -> Vec<Content> {
        match self {
            Self::Inline(bytes) => Content::of(bytes).into_iter().collect(),
            Self::Streams(streams) => streams.iter().flat_map(|written| written.extents.clone()).collect(),
        }
    }

    pub(crate) fn streams(&self) -> Vec<Id> {
        match self {
            Self::Inline(_) => Vec::new(),
            Self::Streams(streams) => streams.iter().map(|written| written.stream).collect(),
        }
    }
}

impl Info {
    pub(crate) fn of(extents: &[Content], mut attributes: Attributes, now_ms: u64) -> Self {
        let root = Hash::root(extents);
        if attributes.etag.is_empty() {
            // Clients of S3 take a tag without a hyphen for the MD5 of the content.
            attributes.etag = format!("{:.32}-1", root.to_string());
        }
        Self { bytes: extents.iter().map(|extent| extent.bytes).sum(), root, modified_ms: now_ms, attributes }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl FromStr for Id {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_plain = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| is_plain);
        number.map(|number| Self(number.to_be_bytes())).ok_or("an id has 32 hexadecimal digits")
    }
}
