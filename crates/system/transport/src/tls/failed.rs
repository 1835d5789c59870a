//! Why there is no connection.

/// Why a stream could not be opened.
pub(super) enum Failed {
    /// No peer answers at the address. A later attempt may succeed.
    Unreachable(String),
    /// One of the two nodes refuses the connection.
    Refused(String),
    /// Both nodes have dialled, and the other connection stays.
    Duplicate,
}

impl Failed {
    pub(super) fn reason(&self) -> String {
        match self {
            Self::Unreachable(reason) | Self::Refused(reason) => reason.clone(),
            Self::Duplicate => "the two nodes have another connection".to_owned(),
        }
    }
}

impl From<String> for Failed {
    fn from(reason: String) -> Self {
        Self::Unreachable(reason)
    }
}

impl From<std::io::Error> for Failed {
    fn from(error: std::io::Error) -> Self {
        Self::Unreachable(error.to_string())
    }
}
