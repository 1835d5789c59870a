//! How a group stores its records and sends its messages: as MessagePack, in which each field has its name.
//!
//! The first byte names the form, so that another one can follow. The records of format 0 are JSON.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

const JSON: u8 = 1;
const MESSAGE_PACK: u8 = 2;

/// The bytes of a record or a message.
pub(crate) fn encode<T: Serialize>(value: &T) -> Bytes {
    let mut bytes = vec![MESSAGE_PACK];
    rmp_serde::encode::write_named(&mut bytes, value).expect("records and messages are plain data");
    bytes.into()
}

/// Reads a stored record of any form.
pub(crate) fn decode_record<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match bytes.split_first() {
        Some((&JSON, rest)) => serde_json::from_slice(rest).map_err(|error| error.to_string()),
        _ => decode(bytes),
    }
}

/// Reads what [`encode`] has written.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match bytes.split_first() {
        Some((&MESSAGE_PACK, rest)) => rmp_serde::from_slice(rest).map_err(|error| error.to_string()),
        Some(_) => Err("its form is unknown; a later release may have written it".to_owned()),
        None => Err("it is empty".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_format_0_can_be_read() {
        assert_eq!(decode_record(b"\x01[7,\"a\"]"), Ok((7, "a".to_owned())));
        assert_eq!(decode_record(&encode(&(7, "a"))), Ok((7, "a".to_owned())));
        assert!(decode::<u8>(b"\x03\x07").is_err_and(|error| error.contains("later release")));
        assert!(decode::<u8>(b"").is_err());
    }
}
