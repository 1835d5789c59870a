//! The requests of the service, and their answers. New variants must come at the end, and fields must not change.

use crate::Response;
use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::acceptor::claim::Claim;
use crate::acceptor::gate::{Progress, Seat, Terms};
use crate::acceptor::record::Record;

/// A name, and the question about it.
pub type Ask = (Bytes, crate::Request<Claim>);

/// A request with the guess that it needs. It has no JSON form, so no client can forge a vote.
#[derive(Clone, Debug, Serialize)]
pub struct Call {
    /// The number of the next page, as the caller last saw it.
    pub page: u64,
    /// The request.
    pub request: Request,
}

/// A request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Returns the document of the federation.
    Load,
    /// Replaces that document, unless it has another version.
    Save {
        /// The version that the caller has loaded.
        version: u64,
        /// The new document.
        state: Bytes,
        /// Its terms.
        terms: Terms,
    },
    /// Answers questions in their order. If the answers are large, it leaves the last questions out.
    Ask(Seat, Vec<Ask>),
    /// Moves all waiting names into a page.
    Seal,
    /// Returns pages of the log. If they are large, it leaves the last ones out.
    Pages(std::ops::Range<u64>),
    /// Returns the records of names. If they are large, it leaves the last ones out.
    Inspect(Vec<Bytes>),
    /// Replaces a decision from which other clusters differ.
    Overrule(Seat, Bytes, Claim),
}

/// An answer, with the counters after its request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The answer.
    pub answer: Answer,
    /// The counters.
    pub progress: Progress,
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// To `Save`, `Seal` and `Overrule`.
    Done,
    /// To `Load`. Empty before the first `Save`.
    State(Bytes),
    /// To `Ask`.
    Responses(Vec<Response<Claim>>),
    /// To `Pages`.
    Pages(Vec<Vec<Bytes>>),
    /// To `Inspect`.
    Records(Vec<Record>),
    /// Nothing was done, because the guess of the page was wrong.
    WrongPage,
    /// Nothing was done, because the version or the seat is not the present one.
    Outdated,
    /// Nothing was done, because a later release has written a value.
    Unreadable,
}

impl<'d> Deserialize<'d> for Call {
    fn deserialize<D: Deserializer<'d>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            return Err(D::Error::custom("only the federation may call it, so use /v1/names"));
        }
        Deserialize::deserialize(from).map(|(page, request)| Self { page, request })
    }
}
