//! The messages between the replicas of a shard. New variants must come at the end, and fields must not change.

use serde::{Deserialize, Serialize};

use crate::log::{Base, Entry, EntryId};

/// A message with the state of its sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's term.
    pub term: u64,
    /// The sender's generation.
    pub generation: u64,
    /// The message.
    pub message: Message,
}

/// A message. Any of them may be lost, late or repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Asks for a vote.
    Vote {
        /// The candidate's last entry.
        last: EntryId,
        /// Whether this is a pre-vote, which only asks if the candidate would win. So a node that was cut off ends no term.
        is_pre_vote: bool,
    },
    /// The answer to `Vote`.
    Voted {
        /// Whether the candidate has the vote.
        is_granted: bool,
        /// Whether the request was a pre-vote.
        is_pre_vote: bool,
    },
    /// Entries of the leader, or a heartbeat.
    Append {
        /// The entry before them.
        previous: EntryId,
        /// The entries.
        entries: Vec<Entry>,
        /// The leader's last committed index.
        commit: u64,
        /// The leader's latest heartbeat round, which confirms that it still leads.
        round: u64,
    },
    /// The answer to `Append` and `Restart`.
    Appended {
        /// Whether the follower had the previous entry.
        is_accepted: bool,
        /// If accepted, the follower's log matches the leader's up to here. If not, the leader should retry after this index.
        index: u64,
        /// The follower's log matches the leader's and is on disk up to here.
        synced: u64,
        /// The latest round that the follower has received.
        round: u64,
        /// The follower's health.
        health: Health,
    },
    /// The leader no longer has the entries that the follower lacks. The follower begins its log here, and fetches the records.
    Restart(Base),
    /// Leadership transfer (`TimeoutNow`): the follower has all entries, and should begin an election at once.
    TakeOver,
    /// The sender still leads. Unlike an empty `Append`, it says nothing about the log, so it may overtake entries.
    Heartbeat {
        /// As in `Append`.
        round: u64,
    },
    /// The sender still follows.
    Alive {
        /// The round of the `Heartbeat` that this answers, or 0.
        round: u64,
    },
    /// The answer to an `Append` that contradicts a committed entry of the follower. The follower needs a `Restart`.
    Diverged(Health),
    /// The leader asks the follower to cast no vote for a while. Only groups with leases send this and the next two messages.
    AskPromise {
        /// The leader's uptime before it sent this, in microseconds.
        asked_at: u64,
    },
    /// The answer to `AskPromise`.
    Promised {
        /// The `asked_at` of the request.
        asked_at: u64,
    },
    /// The leader has given up its lease for the rest of its term.
    ReleasePromise,
}

impl Message {
    /// Whether it answers a leader or a candidate.
    #[must_use]
    pub fn is_answer(&self) -> bool {
        matches!(
            self,
            Self::Voted { .. }
                | Self::Appended { .. }
                | Self::Alive { .. }
                | Self::Diverged(_)
                | Self::Promised { .. }
        )
    }

    /// Whether it should overtake data on its connection. The other messages would be rejected if they came before earlier entries.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        !matches!(self, Self::Append { .. } | Self::Restart(_))
    }
}

/// What a replica reports about its ability to store entries and to lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Whether the replica has all records. If not, it counts towards no write quorum, and leads only to transfer leadership.
    pub is_whole: bool,
    /// Whether it can store entries.
    pub has_room: bool,
    /// Whether it would be a good leader.
    pub wants_lead: bool,
}

impl Health {
    /// The health of a replica without any problem.
    pub const GOOD: Self = Self { is_whole: true, has_room: true, wants_lead: true };
}
