//! The numbers of data shards and parity shards.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A Reed-Solomon code. With one data shard, the parity shards are copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "StoredCode", into = "StoredCode")]
pub struct Code {
    data: u8,
    parity: u8,
    is_compact: bool,
}

/// Records and messages have two bytes for a code, so the flag shares the second byte.
#[derive(Serialize, Deserialize)]
struct StoredCode {
    data: u8,
    parity_and_flag: u8,
}

const COMPACT_FLAG: u8 = 0x80;

impl Code {
    /// The code with one shard on each of the given number of nodes, or on six of them.
    #[must_use]
    pub fn for_nodes(nodes: usize) -> Self {
        let (data, parity) = match nodes {
            0 | 1 => (1, 0),
            2 => (1, 1),
            3 => (2, 1),
            4 => (2, 2),
            5 => (3, 2),
            _ => (4, 2),
        };
        Self { data, parity, is_compact: false }
    }

    /// The same code, but it cuts an extent that is shorter than one stripe into equal pieces. Release 0.1.2 cannot read its records.
    #[must_use]
    pub fn compact(self) -> Self {
        Self { is_compact: true, ..self }
    }

    pub(crate) fn is_compact(self) -> bool {
        self.is_compact
    }

    /// The shards that a read needs.
    #[must_use]
    pub fn data(self) -> usize {
        self.data.max(1).into()
    }

    /// The shards that may be lost.
    #[must_use]
    pub fn parity(self) -> usize {
        self.parity.into()
    }

    /// All shards.
    #[must_use]
    pub fn shards(self) -> usize {
        self.data() + self.parity()
    }
}

impl From<StoredCode> for Code {
    fn from(StoredCode { data, parity_and_flag }: StoredCode) -> Self {
        Self {
            data,
            parity: parity_and_flag & !COMPACT_FLAG,
            is_compact: parity_and_flag & COMPACT_FLAG != 0,
        }
    }
}

impl From<Code> for StoredCode {
    fn from(code: Code) -> Self {
        let flag = if code.is_compact { COMPACT_FLAG } else { 0 };
        Self { data: code.data, parity_and_flag: code.parity | flag }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}
