//! The messages between members of a group.

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::engine::encoding::decode_header;
use crate::engine::error::Error;
use crate::engine::lineage::Lineage;
use crate::engine::machine::Machine;
use crate::engine::types::{SnapshotMeta, Types, Vote};

/// The name of the group that agrees on the layout.
pub const LAYOUT_GROUP: &str = "layout";

/// The name of the group that a request of another member is for.
///
/// # Errors
/// The request cannot be read.
pub fn group_of(request: &[u8]) -> Result<String, Error> {
    #[derive(Deserialize)]
    struct Address {
        group: String,
    }
    decode_header::<Address>(request).map(|address| address.group).map_err(malformed)
}

pub(crate) fn malformed(error: String) -> Error {
    Error(format!("a group request is malformed: {error}"))
}

/// A request with its sender's details.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Parcel<M: Machine> {
    /// The name of the group.
    pub(crate) group: String,
    /// The sender's lineage.
    pub(crate) lineage: Lineage,
    pub(crate) call: Call<M>,
}

/// A request of one member to another.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Call<M: Machine> {
    Append(AppendEntriesRequest<Types<M>>),
    Vote(VoteRequest<Types<M>>),
    PreVote(VoteRequest<Types<M>>),
    Snapshot {
        vote: Vote,
        meta: SnapshotMeta,
        document: Option<M::Snapshot>,
    },
    Transfer(TransferLeaderRequest<Types<M>>),
    Propose {
        command: M::Command,
        deadline_ms: u64,
    },
    /// Shows the sender's lineage, and asks for nothing.
    Greet,
}

impl<M: Machine> Call<M> {
    /// Whether only a leader sends this.
    pub(crate) fn is_of_leader(&self) -> bool {
        matches!(self, Self::Append(_) | Self::Snapshot { .. })
    }
}

/// The answer to a call.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Answer<M: Machine> {
    Append(Appended),
    Vote(VoteResponse<Types<M>>),
    Snapshot(SnapshotResponse<Types<M>>),
    Transfer(TransferLeaderResponse<Types<M>>),
    Proposed(M::Outcome),
    /// The member does not lead, or no longer leads.
    NotLeading {
        /// Whether the command may be in the log.
        may_have_happened: bool,
    },
    Failed(String),
    Greeted,
    /// The member is a copy, and rejects the call for now. Release 0.1.4 cannot read this, which has the same effect.
    InDoubt(VoteResponse<Types<M>>),
}

/// The answer to [`Call::Append`]. All releases send these names.
#[derive(Serialize, Deserialize)]
pub(crate) enum Appended {
    /// The member has all entries of the call.
    Success,
    /// It lacks the entry before them.
    Conflict,
    HigherVote(Vote),
}

impl<M: Machine> From<AppendResult<Types<M>>> for Appended {
    fn from(result: AppendResult<Types<M>>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}
