//! Room: which writes a store still accepts.

use serde::{Deserialize, Serialize};

/// Which writes a store accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Room {
    /// All writes.
    #[default]
    Ample,
    /// Only writes that reduce the bytes in use, such as deletions.
    Scarce,
    /// None. Reads continue.
    Spent,
}

/// The use of a disk or of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Space {
    /// Which writes the store accepts.
    pub room: Room,
    /// Bytes in use, on the whole disk or by the buckets in memory.
    pub used: u64,
    /// Bytes left; `u64::MAX` if there is no limit.
    pub free: u64,
    /// The limit in bytes; 0 if there is none.
    pub limit: u64,
    /// With fewer free bytes than this, the store accepts only deletions.
    pub reserve: u64,
}

impl Default for Space {
    fn default() -> Self {
        Self { room: Room::Ample, used: 0, free: u64::MAX, limit: 0, reserve: 0 }
    }
}
