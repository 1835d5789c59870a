//! Deliberate bugs: each mutant is one mistake that a store like this could make.
//!
//! The simulator plants them one at a time to verify that its checkers detect them. The code exists only with
//! the feature `mutants`, which only the simulator and tests enable. Without the feature every
//! check is the constant `false`.
//!
//! A mutant affects only the thread that plants it, so simulated clusters on other threads stay correct.

/// One deliberate bug.
///
/// This enum is frozen, because programs may match all its variants. A new planted bug goes into [`Bug`](crate::Bug).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// A replica acknowledges a cell that it does not store.
    AckBeforeStored,
    /// A node acknowledges a write before the sync that its bucket promises.
    AckBeforeSync,
    /// A hint for a silent replica counts as its acknowledgement.
    CountHintAsAck,
    /// A read settles with one answer fewer than its quorum.
    ReadOneFewer,
    /// A read does not repair the stale replicas that it finds.
    SkipReadRepair,
    /// A request continues with a stale copy although the disk refused to update it.
    DecideOnStaleCopy,
    /// Replicas never run exchanges.
    SkipExchange,
    /// A node restarts its dot counter from one after each start.
    ReuseDots,
    /// A delete leaves no tombstone on the replica that coordinated it.
    DropTombstone,
    /// A node removes expired values without a tombstone.
    DropExpired,
    /// A node reports a write with an unknown outcome as failed.
    TimeOutIsFailure,
    /// If a coordinator falls silent, the node sends its write to the next replica.
    RetryUnknownWrite,
    /// A replica stamps a received cell as if it had been written on arrival.
    RestampOnReplay,
    /// A merge adds up two replicas' counts of the same increments.
    AddOnMerge,
    /// A node serves a record that fails its checksum.
    ServeDamaged,
    /// A disk reports a sync that it did not do.
    SyncNothing,
    /// A node accepts a data directory that was rolled back.
    AcceptRollback,
    /// A voter of the layout group does not persist its vote.
    ForgetVote,
    /// While a partition moves, a quorum of the union of both replica sets is enough.
    UnionQuorum,
    /// A replica answers requests that were made under an older layout.
    IgnoreFence,
    /// A node takes over a partition before its sources know of the move.
    SkipBarrier,
    /// A node copies a partition from its next replicas and not from its current ones.
    CopyFromNext,
    /// A node takes over a partition after one source has answered.
    AskOneSource,
    /// A replica gets the assignment number of an earlier one.
    ReuseAssignment,
    /// Data from an earlier assignment counts as data of the new one.
    KeepLeftovers,
    /// After a split, each half restarts its dot counter from one.
    SplitForgetsDots,
    /// A node forgets which data of a bucket it holds when the bucket gets its own table.
    ForgetHeld,
    /// If a bucket's number of copies changes, the new placement applies at once and no data moves.
    JumpTables,
    /// All moves of a partition share one session number.
    ReuseSession,
    /// Only the first leader of the layout group completes moves.
    DriveInFirstTerm,
    /// A node adopts any layout that it receives, older ones too.
    AdoptOlder,
    /// A recovered layout group reuses numbers that the lost voters may have issued.
    ReuseNumbers,
    /// After the loss of most voters, the node with the oldest log is recovered.
    RecoverOldest,
    /// A node removes expired values by its own clock alone.
    SweepByOwnClock,
    /// A node decides by its own clock alone whether a value has expired.
    JudgeByOwnClock,
    /// A reply from any node counts as the reply of the replica that was asked.
    TrustUnaskedReply,
    /// A replica that holds a later value than a write acknowledges that write without reporting it.
    IgnoreOvertaken,
    /// A replica acknowledges a cell that its full disk refused.
    AckWithoutRoom,
    /// A node never searches for members that have new addresses.
    NeverSearch,
    /// A bucket is cleared only of the keys that one replica of each partition holds.
    ClearOneReplica,
    /// A node that is not a voter does not contact the layout group.
    NeverContactGroup,
    /// A Redis command runs when a transaction queues it, and again at `EXEC`.
    RunQueued,
    /// A replica stores only a part of the changes of a transaction.
    SplitTransaction,
    /// A key that was cleared still has its old cells once it has a value again.
    ForgetClearing,
    /// The removal of dead cells also removes those that were written after the clearing.
    BuryLater,
    /// Replicas compare a copy of several cells without the first one, the header of the key.
    CompareFewer,
    /// Of two concurrent values, a merge keeps only the one that the replica had before.
    KeepOwn,
    /// The order of the cells of a key does not follow their changes.
    ForgetOrder,
    /// Of concurrent counts, the rate limiter keeps only one.
    CountOneSide,
    /// After a restart, a coordinator forgets the requests that it counted for the rate limiter before.
    CountSinceStart,
    /// The rate limiter counts requests after the end of their period.
    CountForever,
    /// The rate limiter counts requests only in the slot of a window in which they came.
    EndEarly,
    /// A node sends a message for subscribers again if a peer does not answer soon.
    RepeatMessage,
    /// A message for subscribers leaves when its publisher waits for the number of receivers.
    PublishLater,
    /// A subscriber receives messages from channels that it has left.
    KeepSubscription,
    /// All messages for a slow subscriber are kept.
    KeepSlow,
    /// A peer with a valid certificate counts as a member although the layout does not list its id.
    TrustUnlisted,
    /// A peer needs no certificate if the layout lists its id.
    TrustUncertified,
    /// A revoked token still admits nodes.
    KeepJoinToken,
    /// A node still trusts an authority that was replaced.
    KeepFormerAuthority,
    /// A node keeps the key of its datagrams when the authority is replaced.
    KeepGossipKey,
    /// A member that has missed a replacement of the authority never asks for the new one.
    NeverLearnAuthority,
    /// A joining node sends the secret of its token before it checks the authority of the other node.
    ShowSecretFirst,
    /// A revoked token of a user still logs clients in.
    KeepUserToken,
    /// `MGET` needs no permission.
    UncheckedMget,
    /// `SCAN` lists keys that its user must not see.
    UncheckedScan,
    /// A list of keys over HTTP or gRPC has keys that its user must not see.
    UncheckedHttpScan,
    /// Of several limits in one gRPC request, only the first needs a permission.
    UncheckedGrpcBatch,
    /// A request of a service over HTTP or gRPC needs no permission.
    UncheckedServiceCall,
    /// Members that have restarted receive no messages for their subscribers.
    SkipRestarted,
    /// The changes of a batch are acknowledged although the engine has not received the batch.
    AckBeforeBatch,
    /// The last write of a group shares the acknowledgement of a message that left without it.
    ShareLateAck,
    /// A forwarded group has its first write in place of its last one, which gets that response.
    AckUnforwarded,
    /// A group of reads answers from this node's copies although the digests of the other replica differ.
    IgnoreDigests,
    /// A group of changes that read first runs on this node's copies although the digests of the other replica differ.
    ChangeWithoutQuorum,
    /// The cache of the disk engine keeps a record that a later write has replaced.
    ServeReplaced,
    /// A write with several keys is reported as refused, although some of them were written.
    RefusePartlyDone,
    /// A forwarded write gets its whole time limit again when it arrives.
    RestartDeadline,
    /// A delivered hint is removed although its replica has missed another write since.
    RemoveRenewedHint,
    /// A replica of a cache keeps a value although another one has evicted its successor.
    KeepReplaced,
    /// A node drops the unreadable records of a table without the copies of the other replicas.
    SkipRebuild,
    /// A node serves its copies although its disk hangs.
    IgnoreHungDisk,
    /// The leader of a shard answers a read without asking whether it still leads.
    ReadWithoutQuorum,
    /// A replica of a shard acknowledges an entry before its sync.
    AckEntryBeforeSync,
    /// A request that is repeated after an election runs a second time.
    RunRepeatAgain,
    /// A new leader runs requests on a state that lacks earlier entries.
    RunBeforeApplied,
    /// A read of a strong bucket says "expired" by the leader's own clock, and the log does not have it.
    ExpireWithoutEntry,
    /// A replica that has lost its log votes under its old id.
    ReuseRaftId,
    /// A write to a collection loses to a concurrent removal with a later timestamp.
    RemovalWins,
    /// A node counts the members of its own copy without a look at the other replicas.
    CountStaleCopy,
    /// A blocked client waits for its wake-up, even if an election has swallowed it.
    NeverAskAgain,
    /// The entry of a script lacks the changes of its last key.
    HalfScript,
    /// The tree of a replica misses some writes.
    MissInTree,
    /// A replica confirms a floor before its disk has the writes.
    ConfirmBeforeSync,
    /// A floor counts as seen once a majority of the replicas has confirmed it.
    ConfirmByMajority,
    /// A running sum does not name its first dot, so the baseline of an older one counts for it.
    SumWithoutOrigin,
    /// An actor in a global bucket does not name its cluster.
    ActorWithoutCluster,
    /// A round of the purge does not wait for a cluster that is away.
    PurgeWithoutClusters,
    /// Clusters never compare their global buckets.
    SkipClusterExchange,
    /// A backup reads one replica, without an exchange before.
    SaveOneCopy,
    /// A node acknowledges a shard of a blob before its sync.
    AckShardBeforeSync,
    /// A node removes the shards of an upload that is still open.
    CollectOpenUpload,
    /// A read of a blob uses a piece without a look at its hash.
    UseUncheckedPiece,
    /// A checkpoint of an audit log is signed before its entries are committed.
    SignBeforeCommit,
}

impl Mutant {
    /// All mutants.
    pub const ALL: [Self; 90] = [
        Self::AckBeforeStored,
        Self::AckBeforeSync,
        Self::CountHintAsAck,
        Self::ReadOneFewer,
        Self::SkipReadRepair,
        Self::DecideOnStaleCopy,
        Self::SkipExchange,
        Self::ReuseDots,
        Self::DropTombstone,
        Self::DropExpired,
        Self::TimeOutIsFailure,
        Self::RetryUnknownWrite,
        Self::RestampOnReplay,
        Self::AddOnMerge,
        Self::ServeDamaged,
        Self::SyncNothing,
        Self::AcceptRollback,
        Self::ForgetVote,
        Self::UnionQuorum,
        Self::IgnoreFence,
        Self::SkipBarrier,
        Self::CopyFromNext,
        Self::AskOneSource,
        Self::ReuseAssignment,
        Self::KeepLeftovers,
        Self::SplitForgetsDots,
        Self::ForgetHeld,
        Self::JumpTables,
        Self::ReuseSession,
        Self::DriveInFirstTerm,
        Self::AdoptOlder,
        Self::ReuseNumbers,
        Self::RecoverOldest,
        Self::SweepByOwnClock,
        Self::JudgeByOwnClock,
        Self::TrustUnaskedReply,
        Self::IgnoreOvertaken,
        Self::AckWithoutRoom,
        Self::NeverSearch,
        Self::ClearOneReplica,
        Self::NeverContactGroup,
        Self::RunQueued,
        Self::SplitTransaction,
        Self::ForgetClearing,
        Self::BuryLater,
        Self::CompareFewer,
        Self::KeepOwn,
        Self::ForgetOrder,
        Self::CountOneSide,
        Self::CountSinceStart,
        Self::CountForever,
        Self::EndEarly,
        Self::RepeatMessage,
        Self::PublishLater,
        Self::KeepSubscription,
        Self::KeepSlow,
        Self::TrustUnlisted,
        Self::TrustUncertified,
        Self::KeepJoinToken,
        Self::KeepFormerAuthority,
        Self::KeepGossipKey,
        Self::NeverLearnAuthority,
        Self::ShowSecretFirst,
        Self::KeepUserToken,
        Self::UncheckedMget,
        Self::UncheckedScan,
        Self::UncheckedHttpScan,
        Self::UncheckedGrpcBatch,
        Self::UncheckedServiceCall,
        Self::SkipRestarted,
        Self::AckBeforeBatch,
        Self::ShareLateAck,
        Self::AckUnforwarded,
        Self::IgnoreDigests,
        Self::ChangeWithoutQuorum,
        Self::ServeReplaced,
        Self::RefusePartlyDone,
        Self::RestartDeadline,
        Self::RemoveRenewedHint,
        Self::KeepReplaced,
        Self::SkipRebuild,
        Self::IgnoreHungDisk,
        Self::MissInTree,
        Self::ConfirmBeforeSync,
        Self::ConfirmByMajority,
        Self::SumWithoutOrigin,
        Self::ActorWithoutCluster,
        Self::PurgeWithoutClusters,
        Self::SkipClusterExchange,
        Self::SaveOneCopy,
    ];

    /// The mutants in strong buckets.
    pub const OF_SHARDS: [Self; 6] = [
        Self::ReadWithoutQuorum,
        Self::AckEntryBeforeSync,
        Self::RunRepeatAgain,
        Self::RunBeforeApplied,
        Self::ExpireWithoutEntry,
        Self::ReuseRaftId,
    ];

    /// The mutants in blobs.
    pub const OF_BLOBS: [Self; 3] =
        [Self::AckShardBeforeSync, Self::CollectOpenUpload, Self::UseUncheckedPiece];

    /// The mutants in the permissions of clients. The simulator has no users, so a test of real ports plants them.
    pub const OF_PERMISSIONS: [Self; 6] = [
        Self::KeepUserToken,
        Self::UncheckedMget,
        Self::UncheckedScan,
        Self::UncheckedHttpScan,
        Self::UncheckedGrpcBatch,
        Self::UncheckedServiceCall,
    ];

    /// Whether this thread has planted it.
    #[cfg(feature = "mutants")]
    #[must_use]
    pub fn is_planted(self) -> bool {
        planted::MUTANT.get() == Some(self)
    }

    /// Whether this thread has planted it: never.
    #[cfg(not(feature = "mutants"))]
    #[must_use]
    #[inline]
    pub const fn is_planted(self) -> bool {
        false
    }

    /// Plants a mutant on this thread, in place of the one before.
    #[cfg(feature = "mutants")]
    pub fn plant(mutant: Option<Self>) {
        planted::MUTANT.set(mutant);
    }
}

#[cfg(feature = "mutants")]
mod planted {
    use std::cell::Cell;

    thread_local! {
        pub(super) static MUTANT: Cell<Option<super::Mutant>> = const { Cell::new(None) };
    }
}
