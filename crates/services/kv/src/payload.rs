//! Strings in the payloads of DUMP and RESTORE.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_formats::rdb::{self, Invalid, Value};
use slipring_model::limits;

/// The reason why a payload has no value for this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InvalidPayload {
    /// The checksum is wrong, or the version is unknown.
    Checksum,
    /// The value is damaged or too large.
    Value,
    /// The value is a list, a hash or another type.
    Type,
}

/// The payload of a string.
pub(crate) fn encode(value: Bytes) -> Vec<u8> {
    rdb::dump(&Value::String(value))
}

/// The string in a payload.
pub(crate) fn decode(payload: &[u8]) -> Result<Vec<u8>, InvalidPayload> {
    match rdb::restore(payload, limits::VALUE_BYTES_MAX) {
        Ok(Value::String(string)) => Ok(string.into()),
        Ok(_) | Err(Invalid::Type) => Err(InvalidPayload::Type),
        Err(Invalid::Checksum) => Err(InvalidPayload::Checksum),
        Err(Invalid::Value | Invalid::TooLarge) => Err(InvalidPayload::Value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values and their payloads from redis-server 7.0.
    const PAYLOADS: [(&[u8], &[u8]); 6] = [
        (b"7", b"\0\xc0\x07\x0a\0t\xcdH\xa2\x83\xab\xce\x92"),
        (b"-300", b"\0\xc1\xd4\xfe\x0a\0\xc6\xc4\x86#\xfe\xbe\xde."),
        (b"70000", b"\0\xc2p\x11\x01\0\x0a\0\x01\xa4\x08\xfe\x950\x95\xa5"),
        (b"5000000000", b"\0\x0a5000000000\x0a\0i\xa9\x0f\xd5~\x0f\xf4%"),
        (b"hello", b"\0\x05hello\x0a\0cr\xdfve4 \x0a"),
        (b"007", b"\0\x03007\x0a\0rX\xe2{Li\xba\xd9"),
    ];
    /// The payload of 40 times `a` and 4 times `bc`.
    const COMPRESSED_PAYLOAD: &[u8] =
        b"\0\xc3\x0e0\x01aa\xe0\x1d\0\x01bc@\x01\x01bc\x0a\0\xa8\x1b\xbd\xf8\xf3\xa7\x9e\x04";

    #[test]
    fn payload_has_the_bytes_of_redis() {
        for (value, payload) in PAYLOADS {
            assert_eq!(encode(value.into()), payload, "{value:?}");
            assert_eq!(decode(payload).as_deref(), Ok(value));
        }
        let value = ["a".repeat(40), "bc".repeat(4)].concat();
        assert_eq!(decode(COMPRESSED_PAYLOAD), Ok(value.into_bytes()));
    }

    #[test]
    fn value_of_any_length_survives() {
        for length in [0, 63, 64, 0x3fff, 0x4000, 100_000] {
            let value = vec![b'x'; length];
            assert_eq!(decode(&encode(value.clone().into())), Ok(value), "{length}");
        }
    }

    #[test]
    fn damaged_payload_is_refused() {
        let payload = encode("hello".into());
        for at in 0..payload.len() {
            let mut damaged = payload.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), Err(InvalidPayload::Checksum), "{at}");
            assert_eq!(decode(&payload[..at]), Err(InvalidPayload::Checksum), "{at}");
        }
    }

    #[test]
    fn invalid_value_is_refused() {
        let with_checksum = |content: &[u8]| {
            let payload = [content, &[10, 0]].concat();
            [&payload[..], &crc::Crc::<u64>::new(&crc::CRC_64_REDIS).checksum(&payload).to_le_bytes()]
                .concat()
        };
        for content in ["", "\0", "\0\x05abc", "\0\x40", "\0\x7f", "\0\x01"] {
            assert_eq!(decode(&with_checksum(content.as_bytes())), Err(InvalidPayload::Value), "{content:?}");
        }
        for content in [&b"\0\x80\xff\xff\xff\xff"[..], b"\0\x81", b"\0\xc4", b"\0\xc2abc", b"\0\xc3\x09\x09"]
        {
            assert_eq!(decode(&with_checksum(content)), Err(InvalidPayload::Value), "{content:?}");
        }
        assert_eq!(decode(&with_checksum(b"\x01\x01\x01a")), Err(InvalidPayload::Type));
    }
}
