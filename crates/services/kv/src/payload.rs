//! Payloads of DUMP and RESTORE, in the format of Redis.
//!
//! A payload has the type of the value, the value, the version of the format in two bytes, and a checksum of all these in
//! eight bytes. A string has a length before it, or is a short integer, or is compressed.
//!
//! Source: `rdb.c` of Redis 7.0. Later versions have the same format for strings.

use crc::{CRC_64_REDIS, Crc};
use serde::{Deserialize, Serialize};
use slipring_model::limits;

use crate::lzf;

const CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);
/// The version of Redis 7.0, so that it and all later ones accept the payload.
const VERSION: u16 = 10;
/// The version of Redis 7.4.
const VERSION_MAX: u16 = 12;

/// The types of values. All others are no strings.
const STRING: u8 = 0;

/// The first byte of a string with a special form.
const BYTE: u8 = 0xc0;
const SHORT: u8 = 0xc1;
const INTEGER: u8 = 0xc2;
const COMPRESSED: u8 = 0xc3;

/// The first byte of a long length.
const LENGTH_32: u8 = 0x80;
const LENGTH_64: u8 = 0x81;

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
pub(crate) fn encode(value: &[u8]) -> Vec<u8> {
    let mut payload = vec![STRING];
    match slipring_service::integer(value).and_then(|number| i32::try_from(number).ok()) {
        Some(number) => add_integer(&mut payload, number),
        None => {
            add_length(&mut payload, value.len());
            payload.extend_from_slice(value);
        }
    }
    payload.extend(VERSION.to_le_bytes());
    payload.extend(CHECKSUM.checksum(&payload).to_le_bytes());
    payload
}

fn add_integer(payload: &mut Vec<u8>, number: i32) {
    if let Ok(number) = i8::try_from(number) {
        payload.extend([BYTE, number as u8]);
    } else if let Ok(number) = i16::try_from(number) {
        payload.push(SHORT);
        payload.extend(number.to_le_bytes());
    } else {
        payload.push(INTEGER);
        payload.extend(number.to_le_bytes());
    }
}

fn add_length(payload: &mut Vec<u8>, length: usize) {
    match length {
        ..0x40 => payload.push(length as u8),
        0x40..0x4000 => payload.extend((0x4000 | length as u16).to_be_bytes()),
        _ => {
            payload.push(LENGTH_32);
            payload.extend((length as u32).to_be_bytes());
        }
    }
}

/// The string in a payload.
pub(crate) fn decode(payload: &[u8]) -> Result<Vec<u8>, InvalidPayload> {
    let (checked, checksum) = payload.split_last_chunk().ok_or(InvalidPayload::Checksum)?;
    let (content, version) = checked.split_last_chunk().ok_or(InvalidPayload::Checksum)?;
    if u16::from_le_bytes(*version) > VERSION_MAX
        || CHECKSUM.checksum(checked) != u64::from_le_bytes(*checksum)
    {
        return Err(InvalidPayload::Checksum);
    }
    match content.split_first() {
        Some((&STRING, string)) => string_of(string).ok_or(InvalidPayload::Value),
        Some(_) => Err(InvalidPayload::Type),
        None => Err(InvalidPayload::Value),
    }
}

fn string_of(mut data: &[u8]) -> Option<Vec<u8>> {
    let integer = match *data.first()? {
        BYTE => i8::from_le_bytes(*data.get(1..)?.first_chunk()?).into(),
        SHORT => i16::from_le_bytes(*data.get(1..)?.first_chunk()?).into(),
        INTEGER => i32::from_le_bytes(*data.get(1..)?.first_chunk()?),
        COMPRESSED => {
            data = data.get(1..)?;
            let (compressed, length) = (take_length(&mut data)?, take_length(&mut data)?);
            return lzf::decompress(data.get(..compressed)?, length);
        }
        _ => {
            let length = take_length(&mut data)?;
            return data.get(..length).map(<[u8]>::to_vec);
        }
    };
    Some(integer.to_string().into_bytes())
}

/// Reads a length, and removes it from the data. A value that is too long for this server has none.
fn take_length(data: &mut &[u8]) -> Option<usize> {
    let (&first, rest) = data.split_first()?;
    let (length, bytes) = match first {
        ..0x40 => (first.into(), 0),
        0x40..0x80 => (u64::from(first & 0x3f) << 8 | u64::from(*rest.first()?), 1),
        LENGTH_32 => (u32::from_be_bytes(*rest.first_chunk()?).into(), 4),
        LENGTH_64 => (u64::from_be_bytes(*rest.first_chunk()?), 8),
        _ => return None,
    };
    *data = rest.get(bytes..)?;
    usize::try_from(length).ok().filter(|length| *length <= limits::VALUE_BYTES_MAX)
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
            assert_eq!(encode(value), payload, "{value:?}");
            assert_eq!(decode(payload).as_deref(), Ok(value));
        }
        let value = ["a".repeat(40), "bc".repeat(4)].concat();
        assert_eq!(decode(COMPRESSED_PAYLOAD), Ok(value.into_bytes()));
    }

    #[test]
    fn value_of_any_length_survives() {
        for length in [0, 63, 64, 0x3fff, 0x4000, 100_000] {
            let value = vec![b'x'; length];
            assert_eq!(decode(&encode(&value)), Ok(value), "{length}");
        }
    }

    #[test]
    fn damaged_payload_is_refused() {
        let payload = encode(b"hello");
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
            let payload = [content, &VERSION.to_le_bytes()].concat();
            [&payload[..], &CHECKSUM.checksum(&payload).to_le_bytes()].concat()
        };
        for content in ["", "\0", "\0\x05abc", "\0\x40", "\0\x7f", "\0\x01"] {
            assert_eq!(decode(&with_checksum(content.as_bytes())), Err(InvalidPayload::Value), "{content:?}");
        }
        for content in [&b"\0\x80\xff\xff\xff\xff"[..], b"\0\x81", b"\0\xc4", b"\0\xc2abc", b"\0\xc3\x09\x09"]
        {
            assert_eq!(decode(&with_checksum(content)), Err(InvalidPayload::Value), "{content:?}");
        }
        assert_eq!(decode(&with_checksum(b"\x01\x00")), Err(InvalidPayload::Type));
    }
}
