//! The sizes that all receivers of a message accept. Release 0.1.2 closes a connection with a frame beyond its own limit.

use crate::{Error, ErrorKind, limits};

/// The first protocol version with the current sizes.
const LEVEL: u8 = 13;

/// The size limits in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeLimits {
    /// A receiver may run release 0.1.2.
    Legacy,
    /// All receivers are upgraded.
    Current,
}

impl SizeLimits {
    /// The limits of a protocol version.
    #[must_use]
    #[inline]
    pub fn of_level(level: u8) -> Self {
        if level >= LEVEL { Self::Current } else { Self::Legacy }
    }

    /// The largest frame.
    #[must_use]
    #[inline]
    pub fn frame_bytes(self) -> usize {
        match self {
            Self::Legacy => limits::LEGACY_FRAME_BYTES_MAX,
            Self::Current => limits::FRAME_BYTES_MAX,
        }
    }

    /// Checks that the bytes of a request, of its changes or of its replies fit into one frame. `subject` ends with its verb.
    ///
    /// # Errors
    /// `Invalid`: they are too many.
    #[inline]
    pub fn check(self, bytes: usize, subject: &str) -> Result<(), Error> {
        if bytes <= self.transaction_bytes() { Ok(()) } else { Err(self.exceeded(subject)) }
    }

    /// The most bytes that [`SizeLimits::check`] accepts.
    #[must_use]
    #[inline]
    pub fn transaction_bytes(self) -> usize {
        match self {
            Self::Legacy => limits::LEGACY_TRANSACTION_BYTES_MAX,
            Self::Current => limits::TRANSACTION_BYTES_MAX,
        }
    }

    #[cold]
    fn exceeded(self, subject: &str) -> Error {
        let mib = self.transaction_bytes() >> 20;
        let alternative =
            if self == Self::Legacy { ", or upgrade all nodes, also in other regions" } else { "" };
        Error::new(
            ErrorKind::Invalid,
            format!("{subject} more than {mib} MiB; nothing was done, split it{alternative}"),
        )
    }
}
