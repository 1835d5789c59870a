//! The reasons why a request changes nothing, and their messages.

use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind};

use crate::limits::{BATCH_MAX, BODY_BYTES_MAX, DELAY_MS_MAX, ID_BYTES_MAX, LEASE_MS_MAX, MESSAGES_MAX};
use crate::receipt::Receipt;

const HOUR_MS: u64 = 3_600_000;

/// The reason why a request has changed nothing. Peers exchange it, so new variants must come at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The request has no message or receipt, or too many.
    InvalidCount,
    /// A body is too large.
    LargeBody,
    /// An id is empty or too long.
    InvalidId,
    /// A delay is too long.
    LongDelay,
    /// The length of the lease is out of range.
    InvalidLease,
    /// A message has no attempt.
    NoAttempts,
    /// The key has another value.
    NotAQueue,
    /// The queue has no room for the messages.
    Full,
    /// The attempt of this receipt is over.
    Stale(Receipt),
    /// The lease of this receipt has ended, so it cannot be extended.
    Late(Receipt),
    /// The outbox was read so long ago that its ids may have been settled, and be free again.
    Overdue,
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        use ErrorKind::{Conflict, Invalid, Overloaded};
        let (kind, problem, remedy) = match refusal {
            Refusal::InvalidCount => (
                Invalid,
                format!("a request takes 1 to {BATCH_MAX} messages or receipts"),
                "use several requests for more",
            ),
            Refusal::LargeBody => (
                Invalid,
                format!("a message has more than {BODY_BYTES_MAX} bytes"),
                "store the data under a key, and send the name of that key",
            ),
            Refusal::InvalidId => (
                Invalid,
                format!("the id of a message must have 1 to {ID_BYTES_MAX} bytes"),
                "use another id",
            ),
            Refusal::LongDelay => (
                Invalid,
                format!("a delay is longer than {} days", DELAY_MS_MAX / HOUR_MS / 24),
                "shorten it",
            ),
            Refusal::InvalidLease => (
                Invalid,
                format!("a lease must last 1 ms to {} hours", LEASE_MS_MAX / HOUR_MS),
                "extend a lease to work longer",
            ),
            Refusal::NoAttempts => (Invalid, "a message has 0 attempts".to_owned(), "give it at least 1"),
            Refusal::NotAQueue => (
                Invalid,
                "the key has a value that is not a queue".to_owned(),
                "use another name, or delete the key",
            ),
            Refusal::Full => (
                Overloaded,
                format!("the queue is full: it holds at most {MESSAGES_MAX} messages, with its dead letters"),
                "receive and acknowledge some, or use several queues",
            ),
            Refusal::Stale(receipt) => (
                Conflict,
                format!(
                    "the receipt {receipt} was used already, or its lease has ended and its message has moved on"
                ),
                "drop this receipt, repeat the request with any others, and receive again",
            ),
            Refusal::Late(receipt) => (
                Conflict,
                format!(
                    "the lease of the receipt {receipt} has ended, so another receiver may get its message"
                ),
                "receive again, and extend the next lease earlier",
            ),
            Refusal::Overdue => (
                Conflict,
                "the delivery of an outbox has taken too long".to_owned(),
                "if this repeats, check the clocks of the nodes",
            ),
        };
        Self::new(kind, format!("{problem}; nothing was changed: {remedy}"))
    }
}
