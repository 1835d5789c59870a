//! The keys of the bucket that are no names of clients, and the encoding of all its values: one byte of version, then postcard.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use slipring_service::Cells;

/// No name of a client begins with these bytes.
pub const RESERVED: &[u8] = b"\0slipring/";
/// The key of every request.
pub const GATE: Bytes = Bytes::from_static(b"\0slipring/gate");
/// The key of the document that the federation keeps.
pub(crate) const STATE: Bytes = Bytes::from_static(b"\0slipring/state");

const VERSION: u8 = 1;

/// A stored value that this release cannot read.
pub(crate) struct Unreadable;

/// The key of a page of the log.
pub(crate) fn page(number: u64) -> Bytes {
    [RESERVED, format!("page/{number}").as_bytes()].concat().into()
}

/// The value of a key, or the default if it has none.
pub(crate) fn read<T: DeserializeOwned + Default>(cells: &Cells<'_>) -> Result<T, Unreadable> {
    let Some(value) = cells.value() else { return Ok(T::default()) };
    value.bytes.strip_prefix(&[VERSION]).and_then(|body| postcard::from_bytes(body).ok()).ok_or(Unreadable)
}

pub(crate) fn write(cells: &mut Cells<'_>, value: &impl Serialize) {
    cells
        .put(postcard::serialize_with_flavor(value, vec![VERSION]).expect("the values are plain data"), None);
}
