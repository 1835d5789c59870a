//! Each request and the type of its answer.

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, NodeId};

use crate::backup::{Load, Save, SavedPage};
use crate::handoff::{CountHeld, HandOff};
use crate::inspect::{Inspect, Inspected, ListConflicts, LostValue, Restore};
use crate::publish::{Publish, SkipEvents, Subscribed, SubscriberCounts};
use crate::purge::{CompareClusters, Confirm, Stocks, Survey};
use crate::reply::{Cleared, Differences, Keys, Members, Page, Places, Reply, Slices};
use crate::request::{
    Clear, Compare, Count, Digests, Fetch, First, Invalidate, MergeCleared, Pull, Request, Scan, Store, Sums,
    ToApplication,
};
use crate::usage::{HotKey, MeasureKeys, MeasuredKeys, SampleKeys};

/// A request with one type of answer. Its handler cannot answer with another one.
pub trait Question: Into<Request> + Send {
    /// The answer.
    type Answer: Send;

    /// The answer as a reply.
    fn reply(answer: Self::Answer) -> Reply;

    /// The answer in a reply; the reply if it has none.
    ///
    /// # Errors
    /// The reply is a refusal, or that to another request.
    fn answer(reply: Reply) -> Result<Self::Answer, Reply>;
}

/// Why a question has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// The peer is silent, or its reply belongs to another request.
    Silent,
    /// The peer works with another layout of the partition; it did nothing.
    Stale {
        /// The peer's layout.
        epoch: u64,
    },
    /// The peer did nothing, and says why.
    Refused(Error),
}

impl Unanswered {
    /// Reads a reply that has no answer.
    #[must_use]
    pub fn of(reply: Reply) -> Self {
        match reply {
            Reply::Stale { epoch } => Self::Stale { epoch },
            Reply::Failed { kind, message } => Self::Refused(Error::new(kind, message)),
            _ => Self::Silent,
        }
    }

    /// The error for a client; `silent` if the peer gave no reason.
    #[must_use]
    pub fn or(self, silent: &'static str) -> Error {
        match self {
            Self::Refused(error) => error,
            Self::Silent => Error::new(ErrorKind::Unavailable, silent),
            Self::Stale { .. } => {
                Error::new(ErrorKind::Unavailable, "the partition is moving; nothing was done, try again")
            }
        }
    }
}

macro_rules! questions {
    ($($question:ty => $answer:ty, $request:path, $reply:path;)*) => {
        $(
            impl From<$question> for Request {
                fn from(question: $question) -> Self {
                    $request(question)
                }
            }

            impl Question for $question {
                type Answer = $answer;

                fn reply(answer: $answer) -> Reply {
                    $reply(answer)
                }

                fn answer(reply: Reply) -> Result<$answer, Reply> {
                    match reply {
                        $reply(answer) => Ok(answer),
                        other => Err(other),
                    }
                }
            }
        )*
    };
}

questions! {
    Fetch => Option<Bytes>, Request::Fetch, Reply::Cell;
    Scan => Keys, Request::Scan, Reply::Keys;
    Count => u64, Request::Count, Reply::Count;
    Sums => Vec<Option<[u64; 3]>>, Request::Sums, Reply::Sums;
    Survey => Stocks, Request::Survey, Reply::Stocks;
    Confirm => Vec<NodeId>, Request::Confirm, Reply::Confirmed;
    CompareClusters => u64, Request::CompareClusters, Reply::Count;
    Inspect => Inspected, Request::Inspect, Reply::Inspected;
    ListConflicts => Vec<LostValue>, Request::ListConflicts, Reply::Conflicts;
    Box<Restore> => u64, Request::Restore, Reply::Count;
    Save => SavedPage, Request::Save, Reply::Saved;
    Load => u64, Request::Load, Reply::Count;
    HandOff => u64, Request::HandOff, Reply::Count;
    CountHeld => u64, Request::CountHeld, Reply::Count;
    SampleKeys => Vec<HotKey>, Request::SampleKeys, Reply::HotKeys;
    MeasureKeys => MeasuredKeys, Request::MeasureKeys, Reply::MeasuredKeys;
    ToApplication => Bytes, Request::Application, Reply::Executed;
    Digests => Differences, Request::Digests, Reply::Digests;
    Pull => Page, Request::Pull, Reply::Page;
    Clear => Cleared, Request::Clear, Reply::Cleared;
    MergeCleared => Page, Request::MergeCleared, Reply::StillThere;
    First => Places, Request::First, Reply::Places;
    Compare => Option<Slices>, Request::Compare, Reply::Slices;
    Invalidate => u64, Request::Invalidate, Reply::Count;
    Publish => u64, Request::Publish, Reply::Count;
    Subscribed => Vec<(Bytes, u64)>, Request::Subscribed, Reply::Subscribed;
}

impl From<Store> for Request {
    fn from(store: Store) -> Self {
        Self::Store(store)
    }
}

impl Question for Store {
    type Answer = ();

    fn reply((): ()) -> Reply {
        Reply::Stored
    }

    fn answer(reply: Reply) -> Result<(), Reply> {
        if reply == Reply::Stored { Ok(()) } else { Err(reply) }
    }
}

impl From<SkipEvents> for Request {
    fn from(skip: SkipEvents) -> Self {
        Self::SkipEvents(skip)
    }
}

impl Question for SkipEvents {
    type Answer = ();

    fn reply((): ()) -> Reply {
        Reply::Done
    }

    fn answer(reply: Reply) -> Result<(), Reply> {
        if reply == Reply::Done { Ok(()) } else { Err(reply) }
    }
}

impl From<SubscriberCounts> for Request {
    fn from(counts: SubscriberCounts) -> Self {
        Self::SubscriberCounts(counts)
    }
}

impl Question for SubscriberCounts {
    type Answer = ();

    fn reply((): ()) -> Reply {
        Reply::Done
    }

    fn answer(reply: Reply) -> Result<(), Reply> {
        if reply == Reply::Done { Ok(()) } else { Err(reply) }
    }
}

/// Asks for the members by the receiver's layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WhichMembers;

impl From<WhichMembers> for Request {
    fn from(_: WhichMembers) -> Self {
        Self::Members
    }
}

impl Question for WhichMembers {
    type Answer = Members;

    fn reply(members: Members) -> Reply {
        Reply::Members(members)
    }

    fn answer(reply: Reply) -> Result<Members, Reply> {
        if let Reply::Members(members) = reply { Ok(members) } else { Err(reply) }
    }
}
