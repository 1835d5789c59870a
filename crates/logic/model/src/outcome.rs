//! The platform's public error: a kind that tells the caller how to react, and a message for people.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

/// Begins the message of a write that a size limit has rejected. Peers exchange [`ErrorKind`], and have no kind for it.
const OVER_LIMIT: &str = "the write exceeds max_bytes of the bucket: ";
/// The message of a request that has met a key of another shard. Its node may run it again across shards.
const OTHER_SHARD: &str = "the request uses keys of several shards; nothing was done: give them the same hash tag, or run \
                           `slipring bucket convert NAME --set shards=1`";

/// The message of a request that has reached a shard after its split. Its node sends it to the halves instead.
const SHARD_SPLIT: &str = "the shard has just split; nothing was done: try again";

/// How the caller should react to an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Nothing changed. The request itself is wrong: fix the call.
    Invalid,
    /// Nothing changed. The value is not the one expected: read again.
    Conflict,
    /// Nothing changed. Too few replicas can be reached: retry later.
    Unavailable,
    /// Nothing changed. The node is overloaded: back off.
    Overloaded,
    /// The write may have happened. Retry only idempotent requests.
    OutcomeUnknown,
    /// Stored bytes are damaged: restore them from another replica or a backup.
    Corrupt,
    /// A bug in the service that the message names, such as a panic. If it names none, report it as a bug in Slipring.
    Internal,
    /// Nothing changed. The user lacks the permission: log in as another one.
    Forbidden,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    /// How the caller should react.
    pub kind: ErrorKind,
    /// The failure, described for people.
    pub message: Cow<'static, str>,
}

impl Error {
    /// An error of `kind` with a message for people.
    // Otherwise the compiler expects each check to fail half of the time, and inlines nothing behind a few of them.
    #[cold]
    pub fn new(kind: ErrorKind, message: impl Into<Cow<'static, str>>) -> Self {
        Self { kind, message: message.into() }
    }

    /// An `Unavailable` error: nothing happened, and a later attempt may work.
    #[cold]
    pub fn unavailable(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }
}

/// Errors that nodes tell apart within one kind.
#[doc(hidden)]
impl Error {
    /// An `Overloaded` error for a write that the size limit of a strong bucket rejects.
    #[cold]
    #[must_use]
    pub fn over_limit(reason: &str) -> Self {
        Self::new(ErrorKind::Overloaded, format!("{OVER_LIMIT}{reason}"))
    }

    /// Whether [`Error::over_limit`] has made it, on any node.
    #[must_use]
    pub fn is_over_limit(&self) -> bool {
        self.kind == ErrorKind::Overloaded && self.message.starts_with(OVER_LIMIT)
    }

    /// An `Invalid` error for a request that has met a key of another shard.
    #[cold]
    #[must_use]
    pub fn other_shard() -> Self {
        Self::new(ErrorKind::Invalid, OTHER_SHARD)
    }

    /// Whether [`Error::other_shard`] has made it, on any node.
    #[must_use]
    pub fn is_other_shard(&self) -> bool {
        self.kind == ErrorKind::Invalid && self.message == OTHER_SHARD
    }

    /// An `Unavailable` error for a request that has reached a shard after its split.
    #[cold]
    #[must_use]
    pub fn shard_split() -> Self {
        Self::unavailable(SHARD_SPLIT)
    }

    /// Whether [`Error::shard_split`] has made it, on any node.
    #[must_use]
    pub fn is_shard_split(&self) -> bool {
        self.kind == ErrorKind::Unavailable && self.message == SHARD_SPLIT
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
