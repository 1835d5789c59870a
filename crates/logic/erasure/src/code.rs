//! The numbers of data shards and parity shards.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A Reed-Solomon code. With one data shard, the parity shards are copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Code {
    data: u8,
    parity: u8,
}

impl Code {
    /// The code with one shard on each of so many nodes, or on six of them.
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
        Self { data, parity }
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

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}
