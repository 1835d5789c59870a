//! Planted mistakes, which prove that the simulator finds bugs: each must be caught within a number of seeds.

use slipring_model::Bug;

use crate::drills::{self, Drill};
use crate::federation::global;
use crate::guest::GuestFactory;
use crate::limits::periods;
use crate::report::Report;
use crate::run::{Options, run_with};
use crate::strong::run_strong;
use crate::{alarms, channels, collections, fields, limits, logs, merging, pairs};

/// A mutant, and the seeds that must catch it.
#[derive(Clone, Copy, Debug)]
pub struct Hunt {
    /// The mistake that is planted.
    pub mutant: Bug,
    /// How many seeds may run until one catches the mutant.
    pub seeds: u64,
    /// The first of these seeds. If few seeds show a mistake, it is close to one of them.
    first: u64,
    /// The seed that last caught the mutant, which runs before the others. The test `mutants_are_caught` prints it.
    last_catch: u64,
    /// A plan that shows the mistake, as JSON; needed if the plans of seeds rarely do.
    plan: Option<&'static str>,
    /// Other clients than those of the key-value service.
    guests: Option<fn() -> GuestFactory>,
    /// A fixed course in place of a plan.
    drill: Option<Drill>,
    /// Whether the runs are strong ones.
    is_strong: bool,
    /// A run of its own kind, such as one with several clusters.
    clusters: Option<fn(u64, Option<Bug>) -> Report>,
}

/// Every mutant in code that the simulator runs.
pub const HUNTS: [Hunt; 102] = [
    hunt(Bug("AckBeforeStored"), 10, None).caught_at(1),
    hunt(Bug("AckBeforeSync"), 10, Some(include_str!("../plans/blackout.json"))),
    hunt(Bug("CountHintAsAck"), 20, Some(include_str!("../plans/isolations.json"))).caught_at(8),
    hunt(Bug("ReadOneFewer"), 20, None),
    hunt(Bug("SkipReadRepair"), 40, None).caught_at(10),
    hunt(Bug("SkipExchange"), 10, None),
    hunt(Bug("MissInTree"), 10, None),
    hunt(Bug("ReuseDots"), 10, None),
    hunt(Bug("DropTombstone"), 60, None).from(80).caught_at(85),
    hunt(Bug("DropExpired"), 40, Some(include_str!("../plans/expires_while_one_is_away.json"))).caught_at(5),
    hunt(Bug("TimeOutIsFailure"), 20, None).caught_at(2),
    hunt(Bug("RetryUnknownWrite"), 60, None).caught_at(6),
    hunt(Bug("RestampOnReplay"), 10, None),
    hunt(Bug("AddOnMerge"), 10, None),
    hunt(Bug("SyncNothing"), 10, None),
    hunt(Bug("ServeDamaged"), 10, Some(include_str!("../plans/bit_rot.json"))),
    hunt(Bug("AcceptRollback"), 100, None).caught_at(36),
    hunt(Bug("ForgetVote"), 30, None),
    hunt(Bug("UnionQuorum"), 10, Some(include_str!("../plans/drains.json"))),
    hunt(Bug("IgnoreFence"), 20, None).caught_at(4),
    hunt(Bug("SkipBarrier"), 99, Some(include_str!("../plans/drains_behind_slow_ways.json"))).caught_at(66),
    hunt(Bug("CopyFromNext"), 10, None),
    hunt(Bug("AskOneSource"), 10, Some(include_str!("../plans/drains_across_a_cut.json"))).caught_at(4),
    hunt(Bug("ReuseAssignment"), 10, None).caught_at(1),
    hunt(Bug("KeepLeftovers"), 10, None).caught_at(2),
    hunt(Bug("SplitForgetsDots"), 10, Some(include_str!("../plans/splits.json"))),
    hunt(Bug("ForgetHeld"), 10, Some(include_str!("../plans/copies_while_one_is_away.json"))).caught_at(9),
    hunt(Bug("JumpTables"), 10, Some(include_str!("../plans/copies.json"))),
    hunt(Bug("ReuseSession"), 20, Some(include_str!("../plans/drained_again_behind_a_cut.json")))
        .caught_at(3),
    hunt(Bug("DriveInFirstTerm"), 10, None).caught_at(5),
    hunt(Bug("AdoptOlder"), 20, None).caught_at(4),
    hunt(Bug("ReuseNumbers"), 10, Some(include_str!("../plans/voters_come_back.json"))).caught_at(1),
    hunt(Bug("RecoverOldest"), 20, Some(include_str!("../plans/voters_lost_behind_a_cut.json"))).caught_at(3),
    hunt(Bug("SweepByOwnClock"), 60, Some(include_str!("../plans/clock_jumps.json"))).caught_at(44),
    hunt(Bug("JudgeByOwnClock"), 10, Some(include_str!("../plans/clock_jumps.json"))),
    hunt(Bug("TrustUnaskedReply"), 10, Some(include_str!("../plans/strangers.json"))),
    hunt(Bug("DecideOnStaleCopy"), 10, Some(include_str!("../plans/disks_fill_behind_a_stale_copy.json"))),
    hunt(Bug("AckWithoutRoom"), 10, Some(include_str!("../plans/disks_fill.json"))),
    hunt(Bug("ClearOneReplica"), 20, Some(include_str!("../plans/clears.json"))),
    hunt(Bug("IgnoreOvertaken"), 20, Some(include_str!("../plans/wrong_clocks.json"))).caught_at(18),
    hunt(Bug("NeverContactGroup"), 3, Some(include_str!("../plans/joined_while_recovered_was_away.json")))
        .from(1_266),
    hunt(Bug("AckBeforeBatch"), 10, Some(include_str!("../plans/pipelines.json"))),
    hunt(Bug("ShareLateAck"), 10, Some(include_str!("../plans/pipelines.json"))),
    hunt(Bug("AckUnforwarded"), 10, Some(include_str!("../plans/pipelines.json"))),
    hunt(Bug("IgnoreDigests"), 20, Some(include_str!("../plans/pipelines.json"))).caught_at(2),
    hunt(Bug("ChangeWithoutQuorum"), 50, Some(include_str!("../plans/pipelines.json"))).caught_at(25),
    hunt(Bug("RefusePartlyDone"), 10, Some(include_str!("../plans/pipelines.json"))).caught_at(1),
    hunt(Bug("ServeReplaced"), 10, None),
    hunt(Bug("RunQueued"), 10, Some(include_str!("../plans/transactions.json"))),
    hunt(Bug("SplitTransaction"), 40, None).with(pairs::guests),
    hunt(Bug("ForgetClearing"), 10, None).with(fields::guests),
    hunt(Bug("BuryLater"), 30, None).with(fields::guests).caught_at(4),
    hunt(Bug("CompareFewer"), 99, None).with(fields::guests).caught_at(63),
    hunt(Bug("KeepOwn"), 10, None).with(fields::guests).caught_at(4),
    hunt(Bug("ForgetOrder"), 10, None).with(fields::guests).caught_at(1),
    hunt(Bug("CountOneSide"), 20, None).with(limits::guests).caught_at(13),
    hunt(Bug("CountSinceStart"), 10, None).with(limits::guests),
    hunt(Bug("CountForever"), 10, None).with(periods::guests).caught_at(7),
    hunt(Bug("EndEarly"), 10, None).with(periods::guests),
    hunt(Bug("RepeatMessage"), 20, None).with(channels::guests),
    hunt(Bug("PublishLater"), 10, None).with(channels::guests),
    hunt(Bug("KeepSubscription"), 10, None).with(channels::guests),
    hunt(Bug("KeepSlow"), 10, None).with(channels::guests),
    hunt(Bug("SkipRestarted"), 10, None).with(channels::guests),
    hunt(Bug("TrustUnlisted"), 3, Some(include_str!("../plans/strangers.json"))),
    hunt(Bug("TrustUncertified"), 3, Some(include_str!("../plans/rotation.json"))),
    hunt(Bug("KeepJoinToken"), 3, Some(include_str!("../plans/rotation.json"))),
    hunt(Bug("KeepFormerAuthority"), 3, Some(include_str!("../plans/rotation.json"))),
    hunt(Bug("KeepGossipKey"), 3, Some(include_str!("../plans/rotation.json"))),
    hunt(Bug("NeverLearnAuthority"), 3, Some(include_str!("../plans/rotation_while_one_is_away.json"))),
    hunt(Bug("NeverSearch"), 3, Some(include_str!("../plans/all_relocated.json"))),
    hunt(Bug("RestartDeadline"), 3, None).during(drills::late_write::run),
    hunt(Bug("RemoveRenewedHint"), 10, None).during(drills::hints::run),
    hunt(Bug("SaveOneCopy"), 3, None).during(drills::backup::run),
    hunt(Bug("KeepReplaced"), 3, None).during(drills::cache::run),
    hunt(Bug("SkipRebuild"), 3, None).during(drills::damaged_table::run),
    hunt(Bug("ConfirmByMajority"), 3, None).during(drills::purge::with_absent_replica),
    hunt(Bug("ConfirmBeforeSync"), 3, None).during(drills::purge::with_unsynced_replica),
    hunt(Bug("SumWithoutOrigin"), 3, None).during(drills::purge::with_new_sum),
    hunt(Bug("IgnoreHungDisk"), 3, None).during(drills::hung_disk::run),
    hunt(Bug("ReadWithoutQuorum"), 10, Some(include_str!("../plans/frozen_leaders.json")))
        .strong()
        .from(3)
        .caught_at(6),
    hunt(Bug("AckEntryBeforeSync"), 10, Some(include_str!("../plans/blackout_with_slow_disks.json")))
        .strong()
        .from(4)
        .caught_at(5),
    hunt(Bug("AckBeforeSharedSync"), 20, Some(include_str!("../plans/blackout_with_slow_disks.json")))
        .strong()
        .caught_at(1),
    hunt(Bug("RunRepeatAgain"), 10, Some(include_str!("../plans/leaders_die_with_slow_disks.json"))).strong(),
    hunt(Bug("RunBeforeApplied"), 10, Some(include_str!("../plans/leaders_die_with_slow_disks.json")))
        .strong()
        .from(1),
    hunt(Bug("ExpireWithoutEntry"), 10, None).strong(),
    hunt(Bug("ReuseRaftId"), 10, Some(include_str!("../plans/lost_log.json"))).strong(),
    hunt(Bug("SignBeforeCommit"), 3, None).between(logs::run_mutant),
    hunt(Bug("RemovalWins"), 10, None).between(merging::run_mutant).caught_at(1),
    hunt(Bug("CountStaleCopy"), 10, None).with(collections::on_quorum),
    hunt(Bug("NeverAskAgain"), 20, None).with(collections::on_strong).caught_at(6),
    hunt(Bug("HalfScript"), 3, None).with(collections::on_strong),
    hunt(Bug("ShareWithoutReceipts"), 300, None).with(collections::on_strong).caught_at(37),
    hunt(Bug("ActorWithoutCluster"), 3, None).between(global::run),
    hunt(Bug("PurgeWithoutClusters"), 3, None).between(global::run_long_cut),
    hunt(Bug("SkipClusterExchange"), 3, None).between(global::run),
    hunt(Bug("KeepAlarm"), 3, None).between(alarms::run_mutant),
    hunt(Bug("ForgetBeforeDelivery"), 3, None).between(alarms::run_mutant),
    hunt(Bug("ForgetMessageId"), 3, None).between(alarms::run_mutant),
    hunt(Bug("AckShardBeforeSync"), 20, None).between(crate::blobs::run),
    hunt(Bug("CollectOpenUpload"), 1, None).between(crate::blobs::run),
    hunt(Bug("UseUncheckedPiece"), 10, None).between(crate::blobs::run),
];

const fn hunt(mutant: Bug, seeds: u64, plan: Option<&'static str>) -> Hunt {
    Hunt {
        mutant,
        seeds,
        first: 0,
        last_catch: 0,
        plan,
        guests: None,
        drill: None,
        is_strong: false,
        clusters: None,
    }
}

impl Hunt {
    const fn from(self, first: u64) -> Self {
        Self { first, ..self }.caught_at(first)
    }

    const fn caught_at(self, last_catch: u64) -> Self {
        Self { last_catch, ..self }
    }

    const fn with(self, guests: fn() -> GuestFactory) -> Self {
        Self { guests: Some(guests), ..self }
    }

    const fn during(self, drill: Drill) -> Self {
        Self { drill: Some(drill), ..self }
    }

    const fn between(self, run: fn(u64, Option<Bug>) -> Report) -> Self {
        Self { clusters: Some(run), ..self }
    }

    const fn strong(self) -> Self {
        Self { is_strong: true, ..self }
    }

    /// All seeds of the hunt, beginning with the last catch. A change of the nodes can move the catch to any other seed.
    fn seeds_in_order(&self) -> impl Iterator<Item = u64> {
        let others = (self.first..self.first + self.seeds).filter(|seed| *seed != self.last_catch);
        std::iter::once(self.last_catch).chain(others)
    }

    /// The first run that catches the mutant; `None` when it survives. The seed that last caught it runs first.
    #[must_use]
    pub fn run(&self) -> Option<Report> {
        let plan = self.plan.map(|json| serde_json::from_str(json).expect("the plan is one of ours"));
        let has_files = Some(self.mutant == Bug("ServeReplaced"));
        let options = Options { mutant: Some(self.mutant), plan, has_files, ..Options::default() };
        let guests = self.guests.map(|guests| guests());
        let run_seed = |seed| {
            if let Some(drill) = self.drill {
                drills::run(drill, seed, options.mutant)
            } else if let Some(run) = self.clusters {
                run(seed, options.mutant)
            } else if self.is_strong {
                run_strong(seed, &options)
            } else {
                run_with(seed, &options, guests.as_ref())
            }
        };
        self.seeds_in_order().map(run_seed).find(|report| report.verdict.is_err())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hunt_begins_at_its_last_catch_and_tries_each_seed_once() {
        for hunt in HUNTS {
            let mut seeds: Vec<u64> = hunt.seeds_in_order().collect();
            assert_eq!(seeds[0], hunt.last_catch);
            seeds.sort_unstable();
            assert!(seeds.into_iter().eq(hunt.first..hunt.first + hunt.seeds), "{:?}", hunt.mutant);
        }
    }

    #[test]
    fn plans_are_valid() {
        for json in HUNTS.iter().filter_map(|hunt| hunt.plan) {
            serde_json::from_str::<crate::plan::Plan>(json).expect("a plan");
        }
    }
}
