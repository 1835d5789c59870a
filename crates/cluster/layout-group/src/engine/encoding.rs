//! How a group stores its records and sends its messages: as MessagePack, in which each field has its name.
//!
//! The first byte names the form, so that another one can follow. The records of format 0 are JSON.
//!
//! MessagePack is read by way of JSON, whose decoder the group needs anyway. A second decoder for all types of the layout would add
//! 2 MB to every program. So a type must read the same from both: no keys of maps but texts and numbers, and no `is_human_readable`.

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
        Some((&JSON, json)) => from_json(json),
        _ => decode(bytes),
    }
}

/// Reads what [`encode`] has written.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    from_json(&to_json(message_pack(bytes)?)?)
}

/// As [`decode`], for a small type that skips most of a message.
pub(crate) fn decode_header<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    rmp_serde::from_slice(message_pack(bytes)?).map_err(|error| error.to_string())
}

fn message_pack(bytes: &[u8]) -> Result<&[u8], String> {
    match bytes.split_first() {
        Some((&MESSAGE_PACK, rest)) => Ok(rest),
        Some(_) => Err("its form is unknown; a later release may have written it".to_owned()),
        None => Err("it is empty".to_owned()),
    }
}

fn to_json(message_pack: &[u8]) -> Result<Vec<u8>, String> {
    let mut json = Vec::with_capacity(2 * message_pack.len());
    let mut reader = rmp_serde::Deserializer::from_read_ref(message_pack);
    serde_transcode::transcode(&mut reader, &mut serde_json::Serializer::new(&mut json))
        .map_err(|error| error.to_string())?;
    Ok(json)
}

fn from_json<T: DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    serde_json::from_slice(json).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn records_of_format_0_can_be_read() {
        assert_eq!(decode_record(b"\x01[7,\"a\"]"), Ok((7, "a".to_owned())));
        assert_eq!(decode_record(&encode(&(7, "a"))), Ok((7, "a".to_owned())));
        assert!(decode::<u8>(b"\x03\x07").is_err_and(|error| error.contains("later release")));
        assert!(decode::<u8>(b"").is_err());
    }

    #[test]
    fn keys_that_are_numbers_and_extreme_values_survive() {
        let value = (
            BTreeMap::from([(u64::MAX, Some(i64::MIN)), (0, None)]),
            "\"\0\u{1f980}".to_owned(),
            [255_u8; 32],
        );
        let bytes = encode(&value);
        assert_eq!(decode(&bytes), Ok(value));
        assert!(decode::<serde::de::IgnoredAny>(&bytes[..bytes.len() - 1]).is_err());
    }
}
