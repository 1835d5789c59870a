//! The table of version gates: the protocol version that each new kind of message or stored state needs.
//!
//! A node uses a feature only once that version is the cluster's minimum (`Layout::uses`). The versions of the members are not
//! enough, because a member may return to its earlier release until then.

/// Something that the previous release cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum Feature {
    /// The layout records the former ids, names and numbers of buckets.
    LabelHistory,
    /// `SWAPDB` and renaming pause their buckets on all nodes.
    LabelFences,
    /// `slipring backup rewind`.
    Rewind,
    /// The options and the reported state of a backup schedule that release 0.1.3 lacks.
    ScheduleOptions,
    /// Concurrent `ZADD GT` and `ZADD LT` merge to the highest or the lowest score.
    ExtremeScores,
    /// Messages and backups contain cells whose siblings together exceed the usual frame.
    LargeCells,
    /// A replica reports the writes that an overwrite has missed. Nothing is stored, so the members' versions are enough.
    MissedWrites,
    /// The driver of a conversion tells the members how long their clients must pause. Nothing is stored.
    ConversionPauses,
    /// A federation admits clusters that form by themselves, and only one for each region.
    Formation,
    /// Reserved stops, dismissed rivals, clones, and votes that prefer members with data.
    Reconciler,
    /// A sloppy bucket deletes keys without a quorum of their replicas, and such a tombstone removes all earlier writes.
    SloppyDeletions,
    /// A search or a query is a step of a transaction, and sees the changes of the earlier steps.
    SearchesInTransactions,
    /// The layout lists the services of each member, and places buckets by them.
    Services,
    /// The leaders of a strong bucket answer reads under a lease.
    Leases,
    /// The leader of a shard confirms its lead before it answers a scan or a count, and scans to the end of its shard.
    ConfirmedRanges,
    /// A stream stores the messages of its idempotent producers.
    StreamProducers,
    /// A bucket stores a library of functions whose top level uses the name `server`.
    ServerInLibraries,
    /// A bucket records which of its libraries other databases may call.
    SharedLibraries,
    /// A strong bucket has a size limit, and its leaders report the sizes of their shards.
    Eviction,
    /// The leader of a shard runs no request of a pipeline after a batch that it has left unfinished.
    ResumedBatches,
    /// A trim detaches large parts of a collection, and the leader of its shard frees their pages later.
    DetachedPages,
    /// The pages of a collection belong to an object, and a shard stores cells apart from its keys.
    Objects,
    /// One record ends all keys of a shard.
    FlushMarks,
    /// A request uses keys of several shards, and commits in all of them or in none.
    CrossShardTransactions,
    /// The shards of a bucket split while clients use them.
    ShardSplits,
}

impl Feature {
    /// The first protocol version with this feature.
    #[must_use]
    #[inline]
    pub const fn level(self) -> u8 {
        match self {
            Self::LabelHistory
            | Self::LabelFences
            | Self::Rewind
            | Self::ScheduleOptions
            | Self::ExtremeScores
            | Self::LargeCells
            | Self::MissedWrites
            | Self::ConversionPauses
            | Self::Formation
            | Self::Services
            | Self::Leases
            | Self::ConfirmedRanges
            | Self::StreamProducers
            | Self::ServerInLibraries
            | Self::SharedLibraries
            | Self::Eviction
            | Self::ResumedBatches
            | Self::DetachedPages
            | Self::Objects
            | Self::FlushMarks
            | Self::CrossShardTransactions
            | Self::ShardSplits
            | Self::SloppyDeletions
            | Self::SearchesInTransactions
            | Self::Reconciler => 14,
        }
    }
}
