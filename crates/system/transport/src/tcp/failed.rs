//! Why there is no connection.

/// Why a stream could not be opened.
pub(super) enum Failed {
    /// No peer answers at the address. A later attempt may succeed.
    Unreachable(String),
    /// One of the two nodes refuses the connection.
    Refused(String),
}

impl Failed {
    pub(super) fn reason(self) -> String {
        match self {
            Self::Unreachable(reason) | Self::Refused(reason) => reason,
        }
    }
}

impl From<String> for Failed {
    fn from(reason: String) -> Self {
        Self::Unreachable(reason)
    }
}
