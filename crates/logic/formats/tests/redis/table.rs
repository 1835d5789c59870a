//! Reads the tables in `testdata`.

use crc::{CRC_64_REDIS, Crc};

/// The words of each line that is no comment.
pub(crate) fn rows(table: &str) -> impl Iterator<Item = Vec<&str>> {
    table.lines().filter(|line| !line.starts_with('#')).map(|line| line.split_whitespace().collect())
}

/// The name of the value and the payload in each row.
pub(crate) fn payloads() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let bytes = |hex: &str| {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    };
    rows(include_str!("../../testdata/payloads.txt")).map(move |row| (row[0], bytes(row[2])))
}

pub(crate) fn checksum(content: &[u8], version: u16) -> u64 {
    static CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);
    CHECKSUM.checksum(&[content, &version.to_le_bytes()].concat())
}
