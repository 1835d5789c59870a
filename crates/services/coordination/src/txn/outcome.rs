//! The answer to a transaction: its results, or the reason why it has changed nothing.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::limits::{KEY_BYTES_MAX, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};
use slipring_model::{Error, ErrorKind};

use crate::txn::program::LIST_ITEMS_MAX;

/// The outcome of a transaction that has run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// Whether all conditions held, so that the operations of `then` ran.
    pub succeeded: bool,
    /// The revision of the shard at the end of the transaction. A watch after it reports exactly the later changes.
    ///
    /// If the keys are in several shards, it is the revision of the first key's shard before the transaction.
    pub revision: u64,
    /// One reply for each operation that ran.
    pub results: Vec<Reply>,
}

/// The result of one operation. Peers exchange it, so new variants must come at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Reply {
    /// The value that a read has found, if the key has one.
    Value(Option<Found>),
    /// The value was written.
    Stored,
    /// Whether the deleted key had a value.
    Deleted(bool),
    /// The integer after an addition.
    Sum(i64),
}

/// A value with its expiry and its revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The value.
    pub value: Bytes,
    /// The expiry in milliseconds since the Unix epoch, if the value has one.
    pub expires_at: Option<u64>,
    /// The revision of the write. Absent if the same transaction has written the value.
    pub revision: Option<u64>,
}

/// The reason why a transaction has changed nothing. Peers exchange it, so new variants must come at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Refusal {
    /// It has no condition and no operation.
    Empty,
    /// One of its lists is too long.
    TooManyItems,
    /// A key is empty or too long.
    InvalidKey,
    /// A value is too large.
    LargeValue,
    /// Its keys and values are too large together.
    LargeRequest,
    /// The values that it reads are too large together.
    LargeResults,
    /// A time to live is 0.
    ZeroTtl,
    /// The operation with this index adds to a value that is not an integer.
    NotANumber(usize),
    /// The sum of the operation with this index exceeds 64 bits.
    Overflow(usize),
    /// The operation with this index reads a queue, whose messages are not in its value.
    Queue(usize),
}

impl Outcome {
    /// The bytes of all values in the results.
    #[must_use]
    #[doc(hidden)]
    pub fn bytes(&self) -> usize {
        self.results.iter().map(Reply::bytes).sum()
    }
}

impl Reply {
    pub(crate) fn bytes(&self) -> usize {
        if let Self::Value(Some(found)) = self { found.value.len() } else { 0 }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => write!(f, "the transaction is empty; add a condition or an operation"),
            Self::TooManyItems => write!(
                f,
                "a transaction has at most {LIST_ITEMS_MAX} conditions, and as many operations in each branch; split it"
            ),
            Self::InvalidKey => write!(f, "each key of a transaction must have 1 to {KEY_BYTES_MAX} bytes"),
            Self::LargeValue => {
                write!(f, "a value is larger than {VALUE_BYTES_MAX} bytes; store it in parts")
            }
            Self::LargeRequest => write!(
                f,
                "the keys and values of the transaction have more than {TRANSACTION_BYTES_MAX} bytes; split it"
            ),
            Self::LargeResults => write!(
                f,
                "the transaction reads more than {TRANSACTION_BYTES_MAX} bytes; read fewer keys at a time"
            ),
            Self::ZeroTtl => {
                write!(f, "a time to live must be at least 1 ms; omit it to use the bucket's own")
            }
            Self::NotANumber(index) => write!(
                f,
                "the operation at index {index} adds to a value that is not a 64-bit integer; write an integer or delete \
                 the key"
            ),
            Self::Overflow(index) => {
                write!(f, "the sum of the operation at index {index} exceeds 64 bits; add a smaller amount")
            }
            Self::Queue(index) => {
                write!(f, "the operation at index {index} reads a queue; receive its messages instead")
            }
        }?;
        f.write_str("; nothing was changed")
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::new(ErrorKind::Invalid, refusal.to_string())
    }
}
