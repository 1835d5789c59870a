//! Planted bugs. This enum succeeds [`Mutant`](crate::Mutant), which is frozen, and works in the same way.

/// One deliberate bug, which a checker must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Bug {
    /// The removal of the last visible member also removes members that are still on their way.
    LastRemovalClears,
    /// A region frees an expired key before the other regions have delivered their renewals.
    ExpireBeforeDelivery,
    /// A change of a TTL stores the value again.
    TtlRewritesValue,
    /// The deletion of a key forgets the sums of its members.
    ClearWithoutBaselines,
    /// A write that meets a new layout moves to a second coordinator.
    SecondCoordinator,
    /// The fastest clock of all regions raises the timestamps of every key.
    SpreadFastestClock,
    /// Leases follow the median of the clocks that answer, even if it may be a wrong clock.
    LeaseFollowsMedian,
    /// The deletion of another key counts as a change of a watched key.
    SharedDeletionNotes,
    /// A follower assumes that its committed entries equal the leader's.
    TrustCommittedEntries,
    /// A term is always the last one plus one, so a voter with a restored disk helps to repeat terms.
    RepeatTerms,
    /// An election ends after a fixed time, even while its votes are on their way to the disks.
    FixedElectionTimeout,
    /// Votes and heartbeats wait behind the entries on a connection.
    HeartbeatsBehindData,
    /// A sleeping replica does not notice that the heartbeats of a node have stopped.
    SleepThroughSilence,
    /// A read of a shard does not wait for the earlier writes of its pipeline.
    ReadOvertakesWrite,
    /// A write to a shard takes effect before an earlier read of its pipeline.
    WriteOvertakesRead,
    /// A replica applies a splice to whichever version of the page it has.
    SpliceWrongVersion,
    /// A segment of the WAL is reused before the flush that replaces it.
    ReuseSegmentEarly,
    /// A renamed collection leaves its object to the old key.
    RenameKeepsOwner,
    /// The object of a deleted collection stays.
    LeakObject,
    /// A read finds a flushed key until the removal of its record.
    ReadFlushedKey,
    /// A start accepts the batches that a reused segment had before.
    AcceptOldContent,
    /// A replica whose log ends at a torn write votes as if it had never acknowledged that write.
    TrustTornLog,
    /// A vote counts before its sync is marked, so damage can take it unnoticed.
    VoteBeforeMark,
    /// A conversion switches after a copy during which clients have still written.
    SwitchWithoutFence,
    /// The last copy of a conversion reads only one replica.
    LastCopyFromOneReplica,
    /// The purge of a sloppy bucket waits only for the replicas.
    PurgeIgnoresStandIns,
    /// In a sloppy bucket, the deletion of a missing key leaves no tombstone.
    DeleteOnlySeen,
    /// A write that replaces a value leaves the acknowledged increments that its coordinator has missed.
    OverwriteKeepsIncrements,
    /// `SWAPDB` commits without a fence, so a node with an older layout still uses the former numbers.
    SwapWithoutFence,
    /// A start from a copied directory takes the id of a member that answers.
    CopyTakesId,
    /// No member is given up while partitions move, although the moves may wait for it.
    ReplaceOnlyAtRest,
    /// A move waits for a target that is away, although the others suffice.
    MovesWaitForTheDead,
    /// Members that are away keep their votes.
    VotesStayWithTheDead,
    /// A replica of a shard counts as caught up if it lacks few entries, however large they are.
    CatchUpByEntries,
    /// A node that serves alone writes under its usual actor, which a copy of its directory may have used.
    LoneStartRepeatsDots,
    /// A leader keeps its lease after it has ordered a follower to take over.
    LeaseSurvivesTransfer,
    /// A replica forgets its promise to a leader when it restarts.
    VoteRightAfterRestart,
    /// A leader answers a request that has read an entry in flight, before that entry is committed.
    ReplyBeforeCommit,
    /// A leader stores the pages of an entry in flight.
    StoreUncommittedPages,
    /// A shard confirms the reads of a transaction whose locks it has lost, as in an election.
    IgnoreLostLock,
    /// A transaction commits although one of its shards has not prepared it.
    CommitWithoutPrepare,
    /// The leader of a shard takes writes after it has proposed its split.
    WriteToParent,
    /// A new leader does not lock the keys of the prepared transactions.
    ElectionUnlocksPrepared,
    /// A restore ignores the prepared writes of committed transactions.
    RestoreIgnoresPrepared,
}

#[cfg(feature = "mutants")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    /// Whether this thread has planted it.
    #[cfg(feature = "mutants")]
    #[must_use]
    pub fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    /// Whether this thread has planted it: never.
    #[cfg(not(feature = "mutants"))]
    #[must_use]
    #[inline]
    pub const fn is_planted(self) -> bool {
        false
    }

    /// Plants a bug on this thread, in place of the one before.
    #[cfg(feature = "mutants")]
    pub fn plant(bug: Option<Self>) {
        PLANTED.set(bug);
    }
}
