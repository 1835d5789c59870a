//! The parts of an item between nodes. Each has its length in four bytes before it.

use bytes::{Buf, Bytes};
use slipring_model::{Error, ErrorKind, limits};

use crate::operation::after_run;

/// Appends the bytes of `encode` after their length.
pub(crate) fn put_part(
    bytes: &mut Vec<u8>,
    encode: impl FnOnce(&mut Vec<u8>) -> Result<(), Error>,
) -> Result<(), Error> {
    let start = bytes.len();
    bytes.extend_from_slice(&[0; 4]);
    encode(bytes)?;
    let length = (bytes.len() - start - 4) as u32;
    bytes.iter_mut().skip(start).zip(length.to_le_bytes()).for_each(|(place, byte)| *place = byte);
    Ok(())
}

/// Appends the service and the key of a step.
pub(crate) fn put_address(bytes: &mut Vec<u8>, service: &str, key: &[u8]) {
    for part in [service.as_bytes(), key] {
        bytes.extend_from_slice(&(part.len() as u32).to_le_bytes());
        bytes.extend_from_slice(part);
    }
}

pub(crate) fn take_part(bytes: &mut Bytes) -> Option<Bytes> {
    let length = bytes.try_get_u32_le().ok()? as usize;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

/// Checks that the encoded responses of an item fit into one message.
pub(crate) fn check_response_size(bytes: usize, is_read: bool) -> Result<(), Error> {
    if bytes <= limits::TRANSACTION_BYTES_MAX {
        return Ok(());
    }
    let message = "its responses have more than 80 MiB: read less in one request";
    Err(after_run(Error::new(ErrorKind::Invalid, message), is_read))
}

pub(crate) fn invalid_request() -> Error {
    Error::new(ErrorKind::Invalid, "a peer sent an invalid request; nothing was done")
}

pub(crate) fn invalid_response() -> Error {
    Error::new(ErrorKind::Invalid, "its leader sent an invalid response")
}
