//! The reasons why a command on backups fails.

/// A failure. Its text names the cause, and the file if there is one.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A file is missing, or differs from the one that was written.
    #[error("{place} {problem}")]
    Damaged {
        /// The file.
        place: String,
        /// Its fault, as the rest of a sentence.
        problem: String,
    },
    /// The target has not done a request.
    #[error("{0}")]
    Target(String),
    /// The cluster has not done a step.
    #[error("{}", .0.message)]
    Cluster(slipring_model::Error),
    /// The command cannot work as it is.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    /// Whether the cluster no longer has the entries or the snapshot that a step has asked for.
    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, Self::Cluster(error) if error.kind == slipring_model::ErrorKind::Conflict)
    }
}

/// A Unix millisecond for messages: in UTC, in the form of RFC 3339. That form ends with the year 9999, so a later time stays a number.
#[must_use]
pub fn time(unix_ms: u64) -> String {
    if unix_ms >= 253_402_300_800_000 {
        return unix_ms.to_string();
    }
    humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + std::time::Duration::from_millis(unix_ms))
        .to_string()
}
