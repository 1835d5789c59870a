//! The size of a request, of its changes and of its replies: each travels between nodes in one frame.

use crate::{Error, ErrorKind, limits};

/// Checks that the bytes of a request, of its changes or of its replies fit into one frame. `subject` ends with its verb.
///
/// # Errors
/// `Invalid`: they are too many.
#[inline]
pub fn check_message_size(bytes: usize, subject: &str) -> Result<(), Error> {
    if bytes <= limits::TRANSACTION_BYTES_MAX { Ok(()) } else { Err(exceeded(subject)) }
}

#[cold]
fn exceeded(subject: &str) -> Error {
    let mib = limits::TRANSACTION_BYTES_MAX >> 20;
    Error::new(ErrorKind::Invalid, format!("{subject} more than {mib} MiB; nothing was done, split it"))
}
