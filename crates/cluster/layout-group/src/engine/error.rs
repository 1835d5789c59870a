//! The error of a member that cannot start, read or store.

use thiserror::Error;

/// The reason why a member cannot do its work, for people.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{0}")]
pub struct Error(pub String);

impl Error {
    /// The same reason as this error's.
    pub(crate) fn of(error: impl std::fmt::Display) -> Self {
        Self(error.to_string())
    }
}
