//! Payloads of DUMP and RESTORE.
//!
//! A payload has the type of the value, the value, the version of the format in two bytes, and a checksum of all these in
//! eight bytes.

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc};

use super::read_value::{self, Dialect};
use super::reader::Reader;
use super::value::{Invalid, Value};
use super::writer::Writer;
use super::{code, write_value};

static CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

/// The byte before the code of a library of functions.
const LIBRARY: u8 = 245;

const REDIS_7_0: u16 = 10;
const REDIS_7_4: u16 = 12;
const REDIS_8_8: u16 = 14;
const VALKEY_9: u16 = 80;

/// The payload of a value. Redis 7.0 loads it, but a hash with expiring fields needs Redis 7.4.
///
/// The value must keep the rules in the documentation of [`Value`]. The payload omits `active_ms` of consumers.
pub fn dump(value: &Value) -> Vec<u8> {
    let kind = write_value::kind(value);
    let version = if kind == code::EXPIRING_HASH { REDIS_7_4 } else { REDIS_7_0 };
    let mut writer = Writer(vec![kind]);
    write_value::write(&mut writer, value);
    seal(writer, version)
}

/// The payload of FUNCTION DUMP with the code of some libraries.
pub fn dump_libraries(codes: &[Bytes]) -> Vec<u8> {
    let mut writer = Writer(Vec::new());
    for code in codes {
        writer.raw(&[LIBRARY]);
        writer.string(code);
    }
    seal(writer, REDIS_7_0)
}

/// The code of the libraries in such a payload.
pub fn restore_libraries(payload: &[u8], bytes_max: usize) -> Result<Vec<Bytes>, Invalid> {
    let (mut reader, mut codes) = (Reader::new(unseal(payload)?.0, bytes_max), Vec::new());
    while let Ok(kind) = reader.cursor.byte() {
        codes.push(if kind == LIBRARY { reader.element()? } else { return Err(Invalid::Type) });
    }
    Ok(codes)
}

/// The value in a payload. Like Redis, it ignores bytes between the value and the version.
///
/// `bytes_max` limits the memory. A string costs its length, an element 64 bytes more, and a compressed part of a
/// collection its full length in addition.
pub fn restore(payload: &[u8], bytes_max: usize) -> Result<Value, Invalid> {
    let (content, dialect) = unseal(payload)?;
    let mut reader = Reader::new(content, bytes_max);
    let kind = reader.cursor.byte()?;
    read_value::read(&mut reader, kind, dialect)
}

fn seal(mut writer: Writer, version: u16) -> Vec<u8> {
    writer.raw(&version.to_le_bytes());
    writer.raw(&CHECKSUM.checksum(&writer.0).to_le_bytes());
    writer.0
}

/// The content of a payload, after a check of its version and its checksum.
fn unseal(payload: &[u8]) -> Result<(&[u8], Dialect), Invalid> {
    let (checked, checksum) = payload.split_last_chunk().ok_or(Invalid::Checksum)?;
    let (content, version) = checked.split_last_chunk().ok_or(Invalid::Checksum)?;
    let dialect = match u16::from_le_bytes(*version) {
        ..=REDIS_8_8 => Dialect::Redis,
        VALKEY_9 => Dialect::Valkey,
        _ => return Err(Invalid::Checksum),
    };
    if CHECKSUM.checksum(checked) != u64::from_le_bytes(*checksum) {
        return Err(Invalid::Checksum);
    }
    Ok((content, dialect))
}
