//! Converts errors of the storage engines to the public error type.

use slipring_model::{Error, ErrorKind};
use slipring_service::InvalidCell;

/// Converts an error of an engine to the error that clients get.
#[must_use]
#[cold]
pub fn stored(error: slipring_storage::Error) -> Error {
    use slipring_storage::Error as Storage;
    let kind = match &error {
        Storage::Damaged { .. } => ErrorKind::Corrupt,
        Storage::NoRoom { .. } | Storage::Overloaded { .. } => ErrorKind::Overloaded,
        Storage::Stopped(_) => ErrorKind::Unavailable,
        error if error.was_not_tried() => ErrorKind::Unavailable,
        // A write that failed for lack of space or because of a file error may still be visible after a restart. A
        // retry may apply it twice.
        _ => ErrorKind::OutcomeUnknown,
    };
    Error::new(kind, error.to_string())
}

/// The error for a stored record that is not a valid cell.
#[must_use]
#[cold]
pub fn damaged(error: InvalidCell) -> Error {
    Error::new(
        ErrorKind::Corrupt,
        format!("a stored record is damaged, so this node does not serve it: {error}"),
    )
}

/// The error for a write that has waited until its deadline.
#[must_use]
#[cold]
pub fn too_late() -> Error {
    Error::unavailable("the write has waited for longer than its time limit; nothing was done: try again")
}

/// Whether an error reports a damaged record of this node.
#[must_use]
pub fn is_damage(error: &Error) -> bool {
    error.kind == ErrorKind::Corrupt
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_write_has_an_unknown_outcome_once_tried() {
        let kind = |error| stored(error).kind;
        assert_eq!(kind(slipring_storage::Error::Stopped("earlier".into())), ErrorKind::Unavailable);
        assert_eq!(kind(slipring_storage::Error::NoRoom { place: "here".into() }), ErrorKind::Overloaded);
        for error in [
            slipring_storage::Error::Full { place: "here".into() },
            slipring_storage::Error::Io { place: "here".into(), detail: "no".into() },
        ] {
            assert_eq!(kind(error), ErrorKind::OutcomeUnknown);
        }
    }
}
