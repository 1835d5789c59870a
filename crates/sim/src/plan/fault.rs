//! The kinds of faults.

use serde::{Deserialize, Serialize};

/// One fault. Hosts are numbered from 0; every time is in simulated milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// A process dies and starts again.
    Kill {
        /// The host.
        host: usize,
        /// Until the process starts again.
        down_ms: u64,
        /// Whether the machine dies too: unsynced data is lost, and peers get no sign of it.
        loses_power: bool,
    },
    /// As soon as data moves, a node with a part in that is chosen, and dies a little later.
    KillMover {
        /// The part.
        part: Part,
        /// How much later.
        after_ms: u64,
        /// Until the process starts again.
        down_ms: u64,
    },
    /// All hosts die at once.
    KillAll {
        /// Until the first starts again; the others follow.
        down_ms: u64,
        /// Whether the machines die too, as in `Kill`.
        loses_power: bool,
    },
    /// A host dies and comes back at another address.
    Relocate {
        /// The host.
        host: usize,
        /// Until its process starts again.
        down_ms: u64,
    },
    /// All hosts die at once, and each comes back at another address.
    RelocateAll {
        /// Until the first starts again; the others follow.
        down_ms: u64,
    },
    /// Messages from one host do not reach another one; the other direction works.
    Cut {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// How long the cut lasts.
        for_ms: u64,
    },
    /// No messages reach a host or leave it.
    Isolate {
        /// The host.
        host: usize,
        /// How long that lasts.
        for_ms: u64,
    },
    /// All messages from one host to another take longer.
    Slow {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// How much longer.
        by_ms: u64,
        /// How long that lasts.
        for_ms: u64,
    },
    /// The connection of two hosts breaks, and all messages on it are lost.
    Reset {
        /// One host.
        a: usize,
        /// The other host.
        b: usize,
    },
    /// A host stands still, and does not notice.
    Pause {
        /// The host.
        host: usize,
        /// How long.
        for_ms: u64,
    },
    /// A host stands still for hours, and does not notice. Clients rest most of that time. The storm goes on after the
    /// host has woken.
    Sleep {
        /// The host.
        host: usize,
        /// How long.
        for_ms: u64,
    },
    /// A host's wall clock differs from true time.
    Skew {
        /// The host.
        host: usize,
        /// How far the clock is ahead; behind when negative.
        by_ms: i64,
    },
    /// A host's wall clock jumps far ahead, or behind when negative, and returns after a while. No checker excuses
    /// anything for it, because the other clocks are a majority.
    Jump {
        /// The host.
        host: usize,
        /// How far the clock jumps.
        by_ms: i64,
        /// How long that lasts.
        for_ms: u64,
    },
    /// A host's wall clock runs fast, or slow when negative, until all faults end.
    Drift {
        /// The host.
        host: usize,
        /// Milliseconds gained in a second.
        ms_per_s: i64,
    },
    /// One way between two hosts is cut and healed in turn.
    Flap {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// How long the way is cut, and then open.
        every_ms: u64,
        /// How long that lasts.
        for_ms: u64,
    },
    /// Packets of one way are lost; the connection sends them again, later each time.
    Lose {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// How many in a hundred.
        percent: u8,
        /// How long that lasts.
        for_ms: u64,
    },
    /// Frames of one way arrive a second time, late and out of order, as far as their messages may be repeated.
    Double {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// How many in a hundred.
        percent: u8,
        /// How long that lasts.
        for_ms: u64,
    },
    /// A host's disk refuses writes and syncs until the host restarts.
    FailDisk {
        /// The host.
        host: usize,
        /// Until it restarts with the synced data of its disk.
        down_ms: u64,
    },
    /// A host's disk fills: it has little room at first, then none, and then room again. The host stays up.
    FillDisk {
        /// The host.
        host: usize,
        /// Until the disk has room again.
        down_ms: u64,
    },
    /// Every sync of a host's disk takes longer.
    SlowDisk {
        /// The host.
        host: usize,
        /// How much longer.
        by_ms: u64,
        /// How long that lasts.
        for_ms: u64,
    },
    /// Bits of records on a host's disk flip.
    FlipBits {
        /// The host.
        host: usize,
        /// How many bits.
        bits: u8,
    },
    /// A host dies and comes back with an empty data directory.
    LoseDirectory {
        /// The host.
        host: usize,
        /// Until its process starts again.
        down_ms: u64,
    },
    /// A host dies and comes back with its data directory from the beginning of the storm, if the cluster has agreed to a
    /// later start of the host than that.
    RollBack {
        /// The host.
        host: usize,
        /// Until its process starts again.
        down_ms: u64,
    },
    /// A host that is no founder joins.
    Join {
        /// The host; numbered after the founders.
        host: usize,
    },
    /// The operator tells a host's node to move its data away and to leave.
    Leave {
        /// The host.
        host: usize,
    },
    /// The operator tells a host's node to move its data away, and later to take its share again.
    Drain {
        /// The host.
        host: usize,
        /// How long it holds nothing.
        for_ms: u64,
    },
    /// A host's share changes.
    Weigh {
        /// The host.
        host: usize,
        /// Relative to the others, which have 100.
        weight: u32,
    },
    /// Data that moves goes back.
    Revert,
    /// A bucket gets another number of copies.
    Respread {
        /// The bucket's number.
        bucket: u32,
        /// The copies.
        replicas: u8,
    },
    /// Every partition is halved, as soon as no data moves.
    Split,
    /// A client of a host clears a bucket.
    Clear {
        /// The host.
        host: usize,
        /// The number of a bucket in which clients use registers and counters.
        bucket: u32,
    },
    /// Redis clients send increments in transactions from now on.
    Transact,
    /// Redis clients also send pipelines from now on.
    Pipeline,
    /// Hosts that are no members send valid messages to a host.
    Strangers {
        /// The host.
        host: usize,
        /// How long.
        for_ms: u64,
    },
    /// The operator replaces the authority and the key of the datagrams. That ends the founding token, so no host can join later.
    Rotate {
        /// The nodes that die during the replacement.
        crash: Option<Crash>,
    },
    /// Most voters of the layout group are lost for good. The operator gives them up and recovers a node that is left.
    LoseMajority {
        /// How long after that the lost hosts come back; never when absent.
        back_ms: Option<u64>,
    },
    /// A host's disk hangs: syncs do not end, and a connection that brings a write carries nothing more.
    HangDisk {
        /// The host.
        host: usize,
        /// How long.
        for_ms: u64,
    },
    /// A part of a table on a host's disk becomes unreadable: a quarter of the bucket that syncs each write.
    DamageTable {
        /// The host.
        host: usize,
    },
    /// The tables with a host's logs and votes of a strong bucket become unreadable.
    DamageLog {
        /// The host.
        host: usize,
    },
    /// A fault strikes the leader of a shard of the strong bucket. If the shard has no leader, the fault waits for one.
    OnLeader {
        /// The shard, modulo the number of shards.
        shard: u8,
        /// The fault.
        harm: Harm,
        /// How long it lasts.
        for_ms: u64,
    },
}

/// The fault that strikes a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Harm {
    /// Its process dies.
    Kill,
    /// Its machine dies, and loses unsynced data.
    PowerLoss,
    /// Its node shuts down as for an upgrade.
    Stop,
    /// It stands still.
    Pause,
    /// It stands still, and hears nothing for a moment afterwards. So it believes that it leads while it has a successor.
    Freeze,
    /// No messages reach it or leave it.
    Isolate,
    /// No messages reach it, but its own arrive. So the others commit entries of which it hears nothing.
    Deafen,
    /// Its messages do not arrive, but those of the others do. So its log gets entries that no other replica has.
    Mute,
}

/// The part of a node in moving a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// It leads the layout group, which agrees on each step.
    Leader,
    /// It takes the partition over.
    Taker,
    /// It hands the partition over.
    Giver,
}

/// Nodes die shortly after the first node has reached a step in the replacement of the authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    /// The step.
    pub step: RotationStep,
    /// The nodes that die.
    pub victims: Victims,
    /// Until they start again.
    pub down_ms: u64,
}

/// A step in the replacement of the authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RotationStep {
    /// The members also trust the next authority.
    Prepared,
    /// The next authority signs.
    Signing,
    /// The members trust the former authority no more.
    Finished,
}

/// The nodes that die in a [`Crash`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Victims {
    /// The leader of the layout group.
    Leader,
    /// One of the other members.
    Follower,
    /// All members.
    All,
}
