//! The position of a key: one number that is Redis slot, partition, storage order and hash-tree path at once.
//!
//! `position(key) = slot(key) << 50 | xxh3(key) >> 14`, where the slot is that of Redis Cluster. Cells of a key are near it.
//!
//! Source: Redis Cluster specification, "Key distribution model" and "Hash tags".

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::record_name;

/// The number of slots in the key space; fixed by the Redis Cluster protocol.
pub const SLOT_COUNT: u16 = 16384;

/// The bits of a position that differ between the cells of one key.
const CELL_BITS: u64 = 0xffff_ffff;

/// A Redis Cluster slot, `0..SLOT_COUNT`: the top 14 bits of a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(pub u16);

impl Slot {
    /// Whether all keys that begin with these bytes have the slot of these bytes, because they contain a whole hash tag.
    #[must_use]
    pub fn is_fixed_by(prefix: &[u8]) -> bool {
        hash_tag(prefix).is_some()
    }

    /// The slot of a key: CRC16/XMODEM of its hash tag, or of the whole key, modulo 16384.
    #[must_use]
    #[inline]
    pub fn of(key: &[u8]) -> Self {
        Self(crc16(hash_tag(key).unwrap_or(key)) % SLOT_COUNT)
    }

    /// The lowest position of this slot.
    #[must_use]
    pub fn start(self) -> Position {
        Position(u64::from(self.0) << 50)
    }

    /// The highest position of this slot.
    #[must_use]
    pub fn end(self) -> Position {
        Position(self.start().0 | u64::MAX >> 14)
    }
}

/// A point on the ring, anywhere in `0..=u64::MAX`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position(pub u64);

impl Position {
    /// The position of a record, from its [name](crate::record_name).
    ///
    /// The cells of a key have the upper 32 bits of its position. Their subkeys decide the rest, so that pages of positions
    /// also divide a key with many cells.
    #[must_use]
    pub fn of(name: &[u8]) -> Self {
        if record_name::is_plain(name) { Self::of_key(name) } else { Self::of_escaped(name) }
    }

    #[inline(never)]
    fn of_escaped(name: &[u8]) -> Self {
        let (header, subkey) = record_name::split(name);
        // The name of an object has no escape, so it needs no copy.
        let position = match record_name::is_of_object(header) {
            true => Self::of_key(header),
            false => Self::of_key(&record_name::key_of(header)),
        };
        let position = match record_name::split_slot(header) {
            (Some(slot), _) => Self(slot.start().0 | position.0 & u64::MAX >> 14),
            (None, _) => position,
        };
        subkey.map_or(position, |subkey| position.of_cell(subkey))
    }

    /// The position of the cell with a subkey. `self` is the position of any record of its key.
    #[must_use]
    pub fn of_cell(self, subkey: &[u8]) -> Self {
        Self(self.0 & !CELL_BITS | xxhash_rust::xxh3::xxh3_64(subkey) & CELL_BITS)
    }

    #[inline(always)]
    fn of_key(key: &[u8]) -> Self {
        Self(u64::from(Slot::of(key).0) << 50 | xxhash_rust::xxh3::xxh3_64(key) >> 14)
    }

    /// All positions at which the cells of a key can be. `self` is the position of any record of the key.
    #[must_use]
    pub fn of_cells(self) -> RangeInclusive<Self> {
        Self(self.0 & !CELL_BITS)..=Self(self.0 | CELL_BITS)
    }

    /// The shard of a strong bucket that has this position. `shards` is a power of two.
    #[must_use]
    #[inline]
    pub fn shard(self, shards: u8) -> u8 {
        (((self.0 >> 56) * u64::from(shards)) >> 8) as u8
    }

    /// All positions of a shard. `shards` is a power of two.
    #[must_use]
    pub fn of_shard(shard: u8, shards: u8) -> RangeInclusive<Self> {
        let bits = shards.trailing_zeros();
        let start = u64::from(shard).unbounded_shl(64 - bits);
        Self(start)..=Self(start | u64::MAX >> bits)
    }

    /// The slot this position lies in.
    #[must_use]
    #[inline]
    pub fn slot(self) -> Slot {
        Slot((self.0 >> 50) as u16)
    }

    /// The partition this position lies in when the ring is cut into `1 << bits` partitions.
    ///
    /// `bits` is `1..=14`.
    #[must_use]
    #[inline]
    pub fn partition(self, bits: u8) -> PartitionId {
        PartitionId((self.0 >> (64 - u32::from(bits))) as u16)
    }
}

/// One slice of the ring: the top `bits` bits of its positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionId(pub u16);

impl PartitionId {
    /// The lowest position of this partition.
    #[must_use]
    pub fn start(self, bits: u8) -> Position {
        Position(u64::from(self.0) << (64 - u32::from(bits)))
    }

    /// The highest position of this partition.
    #[must_use]
    pub fn end(self, bits: u8) -> Position {
        Position(self.start(bits).0 | u64::MAX >> bits)
    }

    /// The index of this partition in a table of all partitions.
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// The part of the key between the first `{` and the next `}`, when it is not empty.
#[inline]
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    if !may_have_brace(key) {
        return None;
    }
    let open = key.iter().position(|byte| *byte == b'{')?;
    let rest = key.get(open + 1..)?;
    let close = rest.iter().position(|byte| *byte == b'}')?;
    rest.get(..close).filter(|tag| !tag.is_empty())
}

/// Whether a key has a `{`, or is short. Compares eight bytes at once.
#[inline]
fn may_have_brace(key: &[u8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let has_zero = |word: u64| word.wrapping_sub(ONES) & !word & ONES << 7 != 0;
    let has_brace = |word: &[u8; 8]| has_zero(u64::from_ne_bytes(*word) ^ u64::from_ne_bytes([b'{'; 8]));
    key.last_chunk().is_none_or(has_brace) || key.as_chunks().0.iter().any(has_brace)
}

/// CRC16/XMODEM: polynomial 0x1021, initial value 0, no reflection. Each step takes four bytes.
///
/// Source: slicing-by-4 (Kounavis and Berry 2005).
#[inline]
fn crc16(bytes: &[u8]) -> u16 {
    let [one, two, three, four] = &CRC16_TABLES;
    let of = |table: &[u16; 256], byte: u8| table.get(usize::from(byte)).copied().unwrap_or_default();
    let (words, rest) = bytes.as_chunks();
    let crc = words.iter().fold(0_u16, |crc, [first, second, third, fourth]| {
        let [high, low] = crc.to_be_bytes();
        of(four, high ^ first) ^ of(three, low ^ second) ^ of(two, *third) ^ of(one, *fourth)
    });
    rest.iter().fold(crc, |crc, byte| crc << 8 ^ of(one, (crc >> 8) as u8 ^ byte))
}

static CRC16_TABLES: [[u16; 256]; 4] = [crc16_table(1), crc16_table(2), crc16_table(3), crc16_table(4)];

/// The checksums of all strings of `length` bytes in which only the first byte differs from zero.
#[expect(clippy::indexing_slicing, reason = "evaluated by the compiler, which refuses a bad index")]
const fn crc16_table(length: u32) -> [u16; 256] {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 * length {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_the_published_vectors() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        for (key, slot) in [("foo", 12182), ("bar", 5061), ("hello", 866), ("", 0), ("123456789", 12739)] {
            assert_eq!(Slot::of(key.as_bytes()), Slot(slot), "{key}");
        }
    }

    #[test]
    fn checksum_of_each_length_matches_the_definition() {
        let shift = |crc: u16, _| if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 };
        let (mut bytes, mut expected) = (Vec::new(), 0);
        for byte in (0..2_000_u32).map(|number| (number.pow(2) / 7) as u8) {
            bytes.push(byte);
            expected = (0..8).fold(expected ^ u16::from(byte) << 8, shift);
            assert_eq!(crc16(&bytes), expected, "{}", bytes.len());
        }
    }

    #[test]
    fn hash_tags_follow_the_specification() {
        let same = |a: &str, b: &str| Slot::of(a.as_bytes()) == Slot::of(b.as_bytes());
        assert!(same("{user1000}.following", "{user1000}.followers"));
        assert!(same("{user1000}.following", "user1000"));
        assert_eq!(Slot::of(b"foo{}{bar}").0, crc16(b"foo{}{bar}") % SLOT_COUNT);
        assert_eq!(Slot::of(b"foo{{bar}}zap").0, crc16(b"{bar") % SLOT_COUNT);
        assert!(same("foo{bar}{zap}", "bar"));
        assert_eq!(Slot::of(b"open{only").0, crc16(b"open{only") % SLOT_COUNT);
    }

    #[test]
    fn one_number_gives_slot_and_partition() {
        let position = Position::of(b"foo");
        assert_eq!(position.slot(), Slot(12182));
        assert!(Slot(12182).start() <= position && position <= Slot(12182).end());
        assert_eq!(Slot(SLOT_COUNT - 1).end(), Position(u64::MAX));
        assert_eq!(position.partition(8).0, 12182 >> 6);
        let partition = position.partition(8);
        assert!(partition.start(8) <= position && position <= partition.end(8));
        assert_eq!(PartitionId(255).end(8), Position(u64::MAX));
    }
}
