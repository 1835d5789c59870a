//! The questions between the nodes, in postcard. New variants must come at the end, and fields must not change.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind, NodeId};

use crate::files::FileId;
use crate::step::Step;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Whether the node takes a new shard of this size. Answered by its incarnation, or by the reason against it. A node
    /// without its disk fails, as if it were down.
    Accepts(u64),
    /// Write the data. The last write of a file syncs it. Refused by another incarnation, which may lack earlier writes.
    Write { file: FileId, offset: u64, is_last: bool, incarnation: u64 },
    /// Answered by the bytes themselves. A missing or unreadable file is the error `Corrupt`.
    Read(FileId, Range<u64>),
    /// Answered by the size of each file, if it exists.
    Sizes(Vec<FileId>),
    /// Remove files that no record names any more.
    Remove(Vec<FileId>),
    /// Answered by a `Report`, as JSON.
    Report,
    /// Tells the nodes without reputation. Answered by the results of the audits since the last such question.
    Findings(BTreeSet<NodeId>),
    /// A step of a backup or of a restore, which an administrator has asked this node for.
    Backup(Step),
    /// As `Accepts`, for another purpose than `Ordinary`.
    AcceptsFor(Purpose, u64),
    /// As `Write`, for the purpose `Widening`.
    WriteWidened { file: FileId, offset: u64, is_last: bool, incarnation: u64 },
}

/// The purpose of a new shard decides how full its disk may become.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    Ordinary,
    /// A code for fewer nodes bridges an outage. Its shards are larger, and must leave room for uploads.
    Bridging,
    /// A code for more nodes. Its shards replace larger ones, so a full disk takes them too.
    Widening,
}

pub(crate) fn encode(message: &impl Serialize) -> Bytes {
    postcard::to_vec(message).expect("messages are plain data").into()
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    postcard::from_bytes(bytes).map_err(|_| {
        Error::new(ErrorKind::Invalid, "a message about blobs is of another release; finish the upgrade")
    })
}
