//! The replies between peers. The rules for new kinds are those of requests.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind, Moment, NodeId, Position};
use slipring_service::Place;
use slipring_service::keyspace::Slice;

use crate::backup::SavedPage;
use crate::batch::Ack;
use crate::inspect::{Inspected, LostValue};
use crate::purge::Stocks;
use crate::usage::{HotKey, MeasuredKeys};

/// A reply, as it travels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The cell is merged and as durable as the bucket promises.
    Stored,
    /// The cell; `None` if the replica has never seen the key.
    Cell(Option<Bytes>),
    /// The digest; `None` if the replica has never seen the key.
    Digest(Option<u64>),
    /// The service's encoded response.
    Executed(Bytes),
    /// Keys of a range.
    Keys(Keys),
    /// A count.
    Count(u64),
    /// Keeps the numbers of the later variants.
    Retired(crate::Retired),
    /// How two pages differ.
    Digests(Differences),
    /// An answer of the layout group, opaque here.
    Layout(Bytes),
    /// The admission, as JSON.
    Joined(Bytes),
    /// The status, as JSON.
    Status(Bytes),
    /// Done.
    Done,
    /// It was not done.
    Failed {
        /// The next step for the sender of the request.
        kind: ErrorKind,
        /// The reason, for people.
        message: String,
    },
    /// The start of the node that asks is not its latest: no request of it is answered. `LaterStart` shows it the latest.
    RolledBack,
    /// The request was made under an older layout of its partition and did nothing.
    Stale {
        /// The replica's layout.
        epoch: u64,
    },
    /// Cells of a range.
    Page(Page),
    /// Moves with all data here: table, partition, session.
    TakenOver(Vec<(u32, u16, u64)>),
    /// The cluster goes on without the node that asks: it must serve no copy.
    Removed,
    /// The introduction of the node that answers, as JSON.
    Introduced(Bytes),
    /// The time on a wall clock, right or wrong.
    Clock {
        /// Unix microseconds.
        wall_us: u64,
        /// The time on the sender's monotonic clock. It travels after the message.
        #[serde(skip)]
        uptime: Option<Moment>,
    },
    /// The members by one node's layout.
    Members(Members),
    /// The cell is merged, but a value that the coordinator has not seen wins over it.
    Overtaken {
        /// The merged cell.
        cell: Bytes,
    },
    /// A page is cleared, on as many replicas as must store a write.
    Cleared(Cleared),
    /// The cells are merged and as durable as the bucket promises; these keys of the range still have a value.
    StillThere(Page),
    /// The first cells of a key.
    Places(Places),
    /// Topics, and the number of subscribers of each.
    Subscribed(Vec<(Bytes, u64)>),
    /// The digest of each key of the request; `None` if the replica has never seen the key.
    DigestMany(Vec<Option<u64>>),
    /// The answer for each cell of the request.
    Acks(Vec<Ack>),
    /// The encoded response or the error for each request of a batch.
    ExecutedMany(#[serde(deserialize_with = "crate::batch::responses")] Vec<Result<Bytes, Error>>),
    /// A large response to one request of a batch. It comes before the `ExecutedMany`, which has an error in its place.
    ExecutedOne {
        /// The place of the request in its batch.
        index: u32,
        /// The service's encoded response.
        response: Bytes,
    },
    /// The replica does not run the service of the bucket, which is no sign of bad health. Nothing was done.
    ///
    /// It travels as `Failed` with a mark after it, so that a node that does not know the mark still reads the refusal.
    NoService {
        /// The reason, for people.
        message: String,
    },
    /// The slices of the first compared key that differs.
    Slices(Option<Slices>),
    /// The count, the hash and the weighted hash of the first ranges; `None` if a range must be compared by pages.
    Sums(Vec<Option<[u64; 3]>>),
    /// The state of the purge.
    Stocks(Stocks),
    /// The peers with which an exchange is complete.
    Confirmed(Vec<NodeId>),
    /// The state of a copy of a key.
    Inspected(Inspected),
    /// Values of the conflict journal.
    Conflicts(Vec<LostValue>),
    /// Records for a backup.
    Saved(SavedPage),
    /// The most used keys.
    HotKeys(Vec<HotKey>),
    /// The largest keys of a range.
    MeasuredKeys(MeasuredKeys),
}

impl Reply {
    /// About how many bytes this reply takes in a frame, without its fixed part.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Self::Cell(Some(bytes)) | Self::Overtaken { cell: bytes } => bytes.len(),
            Self::Executed(bytes)
            | Self::ExecutedOne { response: bytes, .. }
            | Self::Layout(bytes)
            | Self::Joined(bytes)
            | Self::Introduced(bytes)
            | Self::Status(bytes) => bytes.len(),
            Self::Keys(Keys { keys, .. }) => weight_of_keys(keys),
            Self::Digests(Differences { missing, cells, .. }) => weight_of_keys(missing) + weight_of(cells),
            Self::Failed { message, .. } | Self::NoService { message } => message.len(),
            Self::Sums(sums) => sums.len() * 31,
            Self::Stocks(stocks) => stocks.buckets.iter().map(|(_, stock)| 32 + stock.ahead.len() * 3).sum(),
            Self::Confirmed(peers) => peers.len() * 68,
            Self::Inspected(copy) => {
                copy.cell.as_ref().map_or(0, |cell| 2 * cell.len()) + copy.hints_for.len() * 68
            }
            Self::Saved(page) => page.records.iter().map(slipring_service::SavedRecord::bytes).sum(),
            Self::Conflicts(values) => {
                values.iter().map(|lost| lost.name.len() + lost.value.len() + 80).sum()
            }
            Self::HotKeys(keys) => keys.iter().map(|hot| hot.key.len() + 28).sum(),
            Self::MeasuredKeys(page) => page.keys.iter().map(|large| large.key.len() + 24).sum(),
            Self::Retired(never) => match *never {},
            Self::Page(Page { cells, .. }) | Self::StillThere(Page { cells, .. }) => weight_of(cells),
            Self::DigestMany(digests) => digests.len() * 11,
            Self::Acks(acks) => acks.iter().map(Ack::weight).sum(),
            Self::ExecutedMany(all) => all
                .iter()
                .map(|one| 6 + one.as_ref().map_or_else(|error| error.message.len(), Bytes::len))
                .sum(),
            Self::TakenOver(moves) => moves.len() * 16,
            Self::Slices(slices) => slices.as_ref().map_or(0, |slices| slices.slices.len() * 20),
            Self::Places(Places { places, .. }) => weight_of(places),
            Self::Subscribed(topics) => topics.iter().map(|(name, _)| name.len() + 12).sum(),
            Self::Members(Members { nodes, .. }) => nodes.iter().map(|(_, address)| address.len() + 68).sum(),
            Self::Stored
            | Self::Cell(None)
            | Self::Digest(_)
            | Self::Count(_)
            | Self::Done
            | Self::RolledBack
            | Self::Removed
            | Self::Stale { .. }
            | Self::Cleared(_)
            | Self::Clock { .. } => 0,
        }
    }
}

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        Self::Failed { kind: error.kind, message: error.message.into_owned() }
    }
}

fn weight_of_keys(keys: &[Bytes]) -> usize {
    keys.iter().map(|key| key.len() + 4).sum()
}

fn weight_of(cells: &[(Bytes, Bytes)]) -> usize {
    cells.iter().map(|(key, cell)| key.len() + cell.len() + 8).sum()
}

/// Keys in position order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    /// The keys.
    pub keys: Vec<Bytes>,
    /// The position to go on from, if the range has more.
    pub next: Option<Position>,
}

/// How two pages differ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Differences {
    /// Keys that the receiver of the request wants.
    pub missing: Vec<Bytes>,
    /// Keys and cells that its sender lacks or has in another version.
    pub cells: Vec<(Bytes, Bytes)>,
    /// The position to go on from, if not all of the page was compared.
    pub next: Option<Position>,
}

/// Keys and cells in position order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The keys and their cells.
    pub cells: Vec<(Bytes, Bytes)>,
    /// The position to go on from, if the range has more.
    pub next: Option<Position>,
}

/// The first cells of a key, in the order of its service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Places {
    /// Their places.
    pub places: Vec<Place>,
    /// Whether no other cells follow.
    pub is_whole: bool,
}

/// A replica's copy of a key that differs from another one. The keys before it are equal, and the later ones were not compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slices {
    /// The index of the key in the request.
    pub index: u32,
    /// The slices with cells, by their numbers.
    pub slices: BTreeMap<u16, Slice>,
}

/// The members by one node's layout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The layout.
    pub epoch: u64,
    /// The members that are not given up, and their addresses for peers.
    pub nodes: Vec<(NodeId, String)>,
}

/// A page after its keys were deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cleared {
    /// How many keys were deleted.
    pub count: u64,
    /// The position to go on from, if the range has more.
    pub next: Option<Position>,
}
