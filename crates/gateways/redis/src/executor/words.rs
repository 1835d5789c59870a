//! The words of a command for the executor. All its attempts and its pending reply share them.
//!
//! Each word points into the buffer in which it has arrived, from a client or from a peer.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use slipring_formats::resp::Command;

#[derive(Clone)]
pub(crate) struct Words {
    all: Arc<[Bytes]>,
    skipped: usize,
}

impl Words {
    /// Moves the words out of a parsed command.
    pub(crate) fn take(command: &mut Command) -> Self {
        let mut words = command.drain(..);
        // `Arc` trusts the length of a range, so it needs no vector in between.
        (0..words.len()).map(|_| words.next().unwrap_or_default()).collect()
    }

    /// The same words without the first `count`.
    pub(crate) fn after(&self, count: usize) -> Self {
        Self { all: Arc::clone(&self.all), skipped: self.skipped + count }
    }
}

impl Deref for Words {
    type Target = [Bytes];

    #[inline]
    fn deref(&self) -> &[Bytes] {
        self.all.get(self.skipped..).unwrap_or_default()
    }
}

impl FromIterator<Bytes> for Words {
    fn from_iter<I: IntoIterator<Item = Bytes>>(words: I) -> Self {
        Self { all: words.into_iter().collect(), skipped: 0 }
    }
}

impl<const N: usize> From<[Bytes; N]> for Words {
    fn from(words: [Bytes; N]) -> Self {
        Self::from_iter(words)
    }
}

impl Serialize for Words {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

/// Every service's request needs this. It copies the words, so `codec` does not use it.
impl<'d> Deserialize<'d> for Words {
    fn deserialize<D: Deserializer<'d>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<Bytes>::deserialize(deserializer).map(Self::from_iter)
    }
}
