//! The handles for collections on the nearest cluster.

use slipring_service::IntoBytes;

use super::{Hash, Key, List, Place, Set, SortedSet};
use crate::regions::{Effect, RemoteBucket};

/// The commands that change nothing, so that another cluster may repeat them.
const READS: &str = "hget hgetall hlen hscan scard sismember smembers sscan lindex llen lrange \
                     zcard zcount zrange zrangebyscore zrank zrevrange zrevrank zscan zscore";

impl RemoteBucket {
    /// The hash at a key.
    #[must_use]
    pub fn hash(&self, key: impl IntoBytes) -> Hash {
        Hash(Key(Place::Remote(self.clone(), key.into_bytes())))
    }

    /// The set at a key. [`RemoteBucket::set`] writes a string.
    #[must_use]
    pub fn members(&self, key: impl IntoBytes) -> Set {
        Set(Key(Place::Remote(self.clone(), key.into_bytes())))
    }

    /// The sorted set at a key.
    #[must_use]
    pub fn sorted_set(&self, key: impl IntoBytes) -> SortedSet {
        SortedSet(Key(Place::Remote(self.clone(), key.into_bytes())))
    }

    /// The list at a key of this bucket, which must be strong.
    #[must_use]
    pub fn list(&self, key: impl IntoBytes) -> List {
        List(Key(Place::Remote(self.clone(), key.into_bytes())))
    }
}

pub(super) fn effect(command: &str) -> Effect {
    if READS.split(' ').any(|read| read.eq_ignore_ascii_case(command)) { Effect::Read } else { Effect::Write }
}
