//! The hashes from a chunk up to the root of a blob. None of them depends on the code, so a root outlasts every repair.

use std::fmt;
use std::str::FromStr;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::erasure::shape::PIECE_BYTES;

/// A BLAKE3 hash. Its text has 64 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Hash(pub [u8; 32]);

/// The content of an extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// Its size.
    pub bytes: u64,
    /// The hash of the hashes of its chunks.
    pub hash: Hash,
}

impl Hash {
    /// The hash of some bytes.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(blake3::hash(bytes).into())
    }

    /// The root of a blob with these extents.
    pub fn root<'c>(extents: impl IntoIterator<Item = &'c Content>) -> Self {
        let mut hasher = blake3::Hasher::new();
        for Content { bytes, hash } in extents {
            hasher.update(&bytes.to_be_bytes()).update(&hash.0);
        }
        Self(hasher.finalize().into())
    }
}

impl Content {
    /// The content of an extent with these bytes. `None` if it is empty.
    #[must_use]
    pub fn of(extent: &[u8]) -> Option<Self> {
        let hashes: Vec<u8> = extent.chunks(PIECE_BYTES).flat_map(|chunk| Hash::of(chunk).0).collect();
        (!extent.is_empty()).then(|| Self { bytes: extent.len() as u64, hash: Hash::of(&hashes) })
    }

    /// The number of its chunks.
    #[must_use]
    pub fn chunks(&self) -> usize {
        self.bytes.div_ceil(PIECE_BYTES as u64) as usize
    }

    /// Whether `chunk` is the one with this number. `hashes` are those of all chunks, and need no trust either.
    #[must_use]
    pub fn proves(&self, hashes: &[u8], number: usize, chunk: &[u8]) -> bool {
        Hash::of(hashes) == self.hash && hashes.chunks(32).nth(number) == Some(&Hash::of(chunk).0)
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        blake3::Hash::from(self.0).fmt(f)
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Hash {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        blake3::Hash::from_hex(text)
            .map(|hash| Self(hash.into()))
            .map_err(|_| "a hash has 64 hexadecimal digits")
    }
}

impl Serialize for Hash {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { to.collect_str(self) } else { self.0.serialize(to) }
    }
}

impl<'d> Deserialize<'d> for Hash {
    fn deserialize<D: Deserializer<'d>>(from: D) -> Result<Self, D::Error> {
        match from.is_human_readable() {
            true => String::deserialize(from)?.parse().map_err(D::Error::custom),
            false => Deserialize::deserialize(from).map(Self),
        }
    }
}
