//! The requests on a lock, their limits and their responses.

use std::fmt;

use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind};

/// The length of a lease if a client names none, in milliseconds.
pub const TTL_MS_DEFAULT: u64 = 15_000;
/// The longest lease, in milliseconds.
pub const TTL_MS_MAX: u64 = 24 * 3_600_000;
/// The longest description of a holder, in bytes.
pub const HOLDER_BYTES_MAX: usize = 256;

/// A request. Peers exchange it, so new variants must come at the end, and fields must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Takes the lock if it is free. Response: `Acquired`, `Held`.
    Acquire {
        /// The length of the lease.
        ttl_ms: u64,
        /// A description of the holder, for people. It may be empty.
        holder: String,
    },
    /// Lets a lease that still runs end `ttl_ms` from now. Response: `Done`.
    Renew {
        /// The token of the lease.
        token: u64,
        /// The new length of the lease.
        ttl_ms: u64,
    },
    /// Ends a lease that still runs. Response: `Done`.
    Release {
        /// The token of the lease.
        token: u64,
    },
    /// Looks at the lock. Response: `Held`, `Free`.
    Inspect,
}

/// A response. Peers exchange it, so new variants must come at the end, and fields must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The caller has the lock.
    Acquired {
        /// The fencing token: the revision of this write.
        token: u64,
    },
    /// The lock has a holder. Nothing was changed.
    Held(Holding),
    /// The lock has no holder.
    Free,
    /// The lease is renewed or released.
    Done,
    /// Nothing was changed.
    Refused(Refusal),
}

/// The state of a lock that has a holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// The fencing token. `None` if the key has another value, such as one from `SET NX PX`.
    pub token: Option<u64>,
    /// The description of the holder, or the first bytes of the other value.
    pub holder: String,
    /// The milliseconds until the lease ends. `None` if the value does not expire.
    pub left_ms: Option<u64>,
}

/// The reason why a request has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The length of the lease is out of range.
    InvalidTtl,
    /// The description of the holder is too long.
    LongHolder,
    /// The lease of this token has ended, or never existed.
    Lost {
        /// The token of the request.
        token: u64,
    },
}

impl Request {
    /// Checks the request against the limits.
    ///
    /// # Errors
    /// The limit that it exceeds.
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::Acquire { ttl_ms, .. } | Self::Renew { ttl_ms, .. }
                if !(1..=TTL_MS_MAX).contains(ttl_ms) =>
            {
                Err(Refusal::InvalidTtl)
            }
            Self::Acquire { holder, .. } if holder.len() > HOLDER_BYTES_MAX => Err(Refusal::LongHolder),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Holding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the lock is held")?;
        if !self.holder.is_empty() {
            write!(f, " by {:?}", self.holder)?;
        }
        if let Some(token) = self.token {
            write!(f, " with token {token}")?;
        }
        match self.left_ms {
            Some(left_ms) => write!(f, " for {left_ms} ms more"),
            None => {
                f.write_str(" until its key is deleted, because the key has a value that does not expire")
            }
        }
    }
}

impl From<Holding> for Error {
    fn from(holding: Holding) -> Self {
        Self::new(ErrorKind::Conflict, format!("{holding}; wait for the lock, or try again later"))
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let (kind, message) = match refusal {
            Refusal::InvalidTtl => (
                ErrorKind::Invalid,
                format!(
                    "a lease must last 1 ms to {} hours; renew it to hold a lock longer",
                    TTL_MS_MAX / 3_600_000
                ),
            ),
            Refusal::LongHolder => {
                (ErrorKind::Invalid, format!("the holder has more than {HOLDER_BYTES_MAX} bytes; shorten it"))
            }
            Refusal::Lost { token } => (
                ErrorKind::Conflict,
                format!(
                    "token {token} does not hold the lock: its lease has ended, and another client may have the lock; \
                     stop the work under this token, and acquire the lock again"
                ),
            ),
        };
        Self::new(kind, message)
    }
}
