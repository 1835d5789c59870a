//! What a row asks of each system: its processes, its durability and its protocol, and the size of the measurement.

use std::time::Duration;

/// The memory limit of [`Storage::SmallCache`] and [`Storage::SmallStrong`].
pub(crate) const SMALL_CACHE_BYTES: usize = 16_000_000;

#[derive(Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) storage: Storage,
    /// The nodes of one cluster. Redis has a primary, and its other processes are replicas.
    pub(crate) nodes: usize,
    pub(crate) access: Access,
    pub(crate) variant: Variant,
}

/// Slipring's bucket. Each peer gets the nearest durability that it offers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Storage {
    /// The bucket `default` of a start without any choice. Its kind depends on the release.
    Unchosen,
    /// A quorum bucket in memory.
    Memory,
    /// The built-in bucket `cache`.
    Cache,
    /// A cache that must evict.
    SmallCache,
    /// The built-in bucket `default`. A power loss may lose the last second.
    Quorum,
    /// As `Quorum`, with `quorum = sloppy`.
    SloppyQuorum,
    /// A quorum bucket that syncs before it replies.
    SyncedQuorum,
    /// A strong bucket `default`, with one shard.
    Strong,
    /// As `Strong`, with leader leases.
    LeasedStrong,
    /// A strong bucket that must evict, by `allkeys-lru`.
    SmallStrong,
    /// A strong bucket `default` with this number of shards.
    Sharded(u8),
    /// A strong bucket `default` that has split into the most shards.
    Grown,
}

/// How clients reach the data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// RESP on the first node. Replicas of Redis are asynchronous.
    FirstNode,
    /// RESP on the leader of the only shard, or on the primary of Redis, whose replicas are asynchronous.
    Leader,
    /// RESP on every node that accepts writes. Redis gets a `WAIT 1` after each pipeline of writes.
    AllNodes,
    /// Clients of Redis Cluster ask the node of each key. Outside of a sharded bucket, a key has one copy.
    BySlot,
    Http,
    Grpc,
    S3,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variant {
    Plain,
    /// Clients connect with TLS.
    Tls,
    /// The files are encrypted.
    DiskKey,
    /// The nodes run under valgrind.
    Callgrind,
    /// A control group limits the memory, including the page cache.
    Confined {
        bytes: u64,
    },
    /// Proxies count the bytes between the nodes.
    Proxied,
    /// Messages between the nodes are delayed, and so are syncs.
    Zones,
    /// The only node reaches a distant target for backups.
    DistantTarget,
    /// Three linked clusters, with a delay between them.
    Federation,
    /// The nodes are inside programs, which the scenario starts.
    Embedded,
}

#[derive(Clone, Copy)]
pub(crate) struct Size {
    /// The number of keys, or of members in a collection.
    pub(crate) keys: u32,
    /// The duration of one load.
    pub(crate) time: Duration,
}

impl Setup {
    pub(crate) const fn new(storage: Storage, nodes: usize) -> Self {
        Self { storage, nodes, access: Access::FirstNode, variant: Variant::Plain }
    }

    pub(crate) const fn through(self, access: Access) -> Self {
        Self { access, ..self }
    }

    pub(crate) const fn with(self, variant: Variant) -> Self {
        Self { variant, ..self }
    }
}

impl Storage {
    pub(crate) fn is_synced(self) -> bool {
        matches!(
            self,
            Self::SyncedQuorum
                | Self::Strong
                | Self::LeasedStrong
                | Self::SmallStrong
                | Self::Sharded(_)
                | Self::Grown
        )
    }

    pub(crate) fn is_on_disk(self) -> bool {
        matches!(self, Self::Unchosen | Self::Quorum | Self::SloppyQuorum) || self.is_synced()
    }
}
