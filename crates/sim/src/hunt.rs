//! Planted mistakes, which prove that the simulator finds bugs: each must be caught within a number of seeds.

use slipring_model::Mutant;

use crate::drills::{self, Drill};
use crate::federation::global;
use crate::guest::GuestFactory;
use crate::limits::periods;
use crate::report::Report;
use crate::run::{Options, run_with};
use crate::strong::run_strong;
use crate::{channels, collections, fields, limits, logs, merging, pairs};

/// A mutant, and the seeds that must catch it.
#[derive(Clone, Copy, Debug)]
pub struct Hunt {
    /// The mistake that is planted.
    pub mutant: Mutant,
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
    clusters: Option<fn(u64, Option<Mutant>) -> Report>,
}

/// Every mutant in code that the simulator runs.
pub const HUNTS: [Hunt; 97] = [
    hunt(Mutant::AckBeforeStored, 10, None).caught_at(1),
    hunt(Mutant::AckBeforeSync, 10, Some(include_str!("../plans/blackout.json"))),
    hunt(Mutant::CountHintAsAck, 20, Some(include_str!("../plans/isolations.json"))).caught_at(8),
    hunt(Mutant::ReadOneFewer, 20, None),
    hunt(Mutant::SkipReadRepair, 40, None).caught_at(10),
    hunt(Mutant::SkipExchange, 10, None),
    hunt(Mutant::MissInTree, 10, None),
    hunt(Mutant::ReuseDots, 10, None),
    hunt(Mutant::DropTombstone, 60, None).from(80).caught_at(85),
    hunt(Mutant::DropExpired, 40, Some(include_str!("../plans/expires_while_one_is_away.json"))).caught_at(5),
    hunt(Mutant::TimeOutIsFailure, 20, None).caught_at(2),
    hunt(Mutant::RetryUnknownWrite, 60, None).caught_at(6),
    hunt(Mutant::RestampOnReplay, 10, None),
    hunt(Mutant::AddOnMerge, 10, None),
    hunt(Mutant::SyncNothing, 10, None),
    hunt(Mutant::ServeDamaged, 10, Some(include_str!("../plans/bit_rot.json"))),
    hunt(Mutant::AcceptRollback, 100, None).caught_at(36),
    hunt(Mutant::ForgetVote, 30, None),
    hunt(Mutant::UnionQuorum, 10, Some(include_str!("../plans/drains.json"))),
    hunt(Mutant::IgnoreFence, 20, None).caught_at(4),
    hunt(Mutant::SkipBarrier, 99, Some(include_str!("../plans/drains_behind_slow_ways.json"))).caught_at(66),
    hunt(Mutant::CopyFromNext, 10, None),
    hunt(Mutant::AskOneSource, 10, Some(include_str!("../plans/drains_across_a_cut.json"))).caught_at(4),
    hunt(Mutant::ReuseAssignment, 10, None).caught_at(1),
    hunt(Mutant::KeepLeftovers, 10, None).caught_at(2),
    hunt(Mutant::SplitForgetsDots, 10, Some(include_str!("../plans/splits.json"))),
    hunt(Mutant::ForgetHeld, 10, Some(include_str!("../plans/copies_while_one_is_away.json"))).caught_at(9),
    hunt(Mutant::JumpTables, 10, Some(include_str!("../plans/copies.json"))),
    hunt(Mutant::ReuseSession, 20, Some(include_str!("../plans/drained_again_behind_a_cut.json")))
        .caught_at(3),
    hunt(Mutant::DriveInFirstTerm, 10, None).caught_at(5),
    hunt(Mutant::AdoptOlder, 20, None).caught_at(4),
    hunt(Mutant::ReuseNumbers, 10, Some(include_str!("../plans/voters_come_back.json"))).caught_at(1),
    hunt(Mutant::RecoverOldest, 20, Some(include_str!("../plans/voters_lost_behind_a_cut.json")))
        .caught_at(3),
    hunt(Mutant::SweepByOwnClock, 60, Some(include_str!("../plans/clock_jumps.json"))).caught_at(44),
    hunt(Mutant::JudgeByOwnClock, 10, Some(include_str!("../plans/clock_jumps.json"))),
    hunt(Mutant::TrustUnaskedReply, 10, Some(include_str!("../plans/strangers.json"))),
    hunt(Mutant::DecideOnStaleCopy, 10, Some(include_str!("../plans/disks_fill_behind_a_stale_copy.json"))),
    hunt(Mutant::AckWithoutRoom, 10, Some(include_str!("../plans/disks_fill.json"))),
    hunt(Mutant::ClearOneReplica, 20, Some(include_str!("../plans/clears.json"))),
    hunt(Mutant::IgnoreOvertaken, 20, Some(include_str!("../plans/wrong_clocks.json"))).caught_at(18),
    hunt(Mutant::NeverContactGroup, 3, Some(include_str!("../plans/joined_while_recovered_was_away.json")))
        .from(1_266),
    hunt(Mutant::AckBeforeBatch, 10, Some(include_str!("../plans/pipelines.json"))),
    hunt(Mutant::ShareLateAck, 10, Some(include_str!("../plans/pipelines.json"))),
    hunt(Mutant::AckUnforwarded, 10, Some(include_str!("../plans/pipelines.json"))),
    hunt(Mutant::IgnoreDigests, 20, Some(include_str!("../plans/pipelines.json"))).caught_at(2),
    hunt(Mutant::ChangeWithoutQuorum, 50, Some(include_str!("../plans/pipelines.json"))).caught_at(25),
    hunt(Mutant::RefusePartlyDone, 10, Some(include_str!("../plans/pipelines.json"))).caught_at(1),
    hunt(Mutant::ServeReplaced, 10, None),
    hunt(Mutant::RunQueued, 10, Some(include_str!("../plans/transactions.json"))),
    hunt(Mutant::SplitTransaction, 40, None).with(pairs::guests),
    hunt(Mutant::ForgetClearing, 10, None).with(fields::guests),
    hunt(Mutant::BuryLater, 30, None).with(fields::guests).caught_at(4),
    hunt(Mutant::CompareFewer, 99, None).with(fields::guests).caught_at(63),
    hunt(Mutant::KeepOwn, 10, None).with(fields::guests).caught_at(4),
    hunt(Mutant::ForgetOrder, 10, None).with(fields::guests).caught_at(1),
    hunt(Mutant::CountOneSide, 20, None).with(limits::guests).caught_at(13),
    hunt(Mutant::CountSinceStart, 10, None).with(limits::guests),
    hunt(Mutant::CountForever, 10, None).with(periods::guests).caught_at(7),
    hunt(Mutant::EndEarly, 10, None).with(periods::guests),
    hunt(Mutant::RepeatMessage, 20, None).with(channels::guests),
    hunt(Mutant::PublishLater, 10, None).with(channels::guests),
    hunt(Mutant::KeepSubscription, 10, None).with(channels::guests),
    hunt(Mutant::KeepSlow, 10, None).with(channels::guests),
    hunt(Mutant::SkipRestarted, 10, None).with(channels::guests),
    hunt(Mutant::TrustUnlisted, 3, Some(include_str!("../plans/strangers.json"))),
    hunt(Mutant::TrustUncertified, 3, Some(include_str!("../plans/rotation.json"))),
    hunt(Mutant::KeepJoinToken, 3, Some(include_str!("../plans/rotation.json"))),
    hunt(Mutant::KeepFormerAuthority, 3, Some(include_str!("../plans/rotation.json"))),
    hunt(Mutant::KeepGossipKey, 3, Some(include_str!("../plans/rotation.json"))),
    hunt(Mutant::NeverLearnAuthority, 3, Some(include_str!("../plans/rotation_while_one_is_away.json"))),
    hunt(Mutant::NeverSearch, 3, Some(include_str!("../plans/all_relocated.json"))),
    hunt(Mutant::RestartDeadline, 3, None).during(drills::late_write::run),
    hunt(Mutant::RemoveRenewedHint, 10, None).during(drills::hints::run),
    hunt(Mutant::SaveOneCopy, 3, None).during(drills::backup::run),
    hunt(Mutant::KeepReplaced, 3, None).during(drills::cache::run),
    hunt(Mutant::SkipRebuild, 3, None).during(drills::damaged_table::run),
    hunt(Mutant::ConfirmByMajority, 3, None).during(drills::purge::with_absent_replica),
    hunt(Mutant::ConfirmBeforeSync, 3, None).during(drills::purge::with_unsynced_replica),
    hunt(Mutant::SumWithoutOrigin, 3, None).during(drills::purge::with_new_sum),
    hunt(Mutant::IgnoreHungDisk, 3, None).during(drills::hung_disk::run),
    hunt(Mutant::ReadWithoutQuorum, 10, Some(include_str!("../plans/frozen_leaders.json")))
        .strong()
        .from(3)
        .caught_at(6),
    hunt(Mutant::AckEntryBeforeSync, 10, Some(include_str!("../plans/blackout_with_slow_disks.json")))
        .strong()
        .from(4)
        .caught_at(5),
    hunt(Mutant::RunRepeatAgain, 10, Some(include_str!("../plans/leaders_die_with_slow_disks.json")))
        .strong(),
    hunt(Mutant::RunBeforeApplied, 10, Some(include_str!("../plans/leaders_die_with_slow_disks.json")))
        .strong()
        .from(1),
    hunt(Mutant::ExpireWithoutEntry, 10, None).strong(),
    hunt(Mutant::ReuseRaftId, 10, Some(include_str!("../plans/lost_log.json"))).strong(),
    hunt(Mutant::SignBeforeCommit, 3, None).between(logs::run_mutant),
    hunt(Mutant::RemovalWins, 10, None).between(merging::run_mutant).caught_at(1),
    hunt(Mutant::CountStaleCopy, 10, None).with(collections::on_quorum),
    hunt(Mutant::NeverAskAgain, 20, None).with(collections::on_strong).caught_at(6),
    hunt(Mutant::HalfScript, 3, None).with(collections::on_strong),
    hunt(Mutant::ActorWithoutCluster, 3, None).between(global::run),
    hunt(Mutant::PurgeWithoutClusters, 3, None).between(global::run_long_cut),
    hunt(Mutant::SkipClusterExchange, 3, None).between(global::run),
    hunt(Mutant::AckShardBeforeSync, 20, None).between(crate::blobs::run),
    hunt(Mutant::CollectOpenUpload, 1, None).between(crate::blobs::run),
    hunt(Mutant::UseUncheckedPiece, 10, None).between(crate::blobs::run),
];

const fn hunt(mutant: Mutant, seeds: u64, plan: Option<&'static str>) -> Hunt {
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

    const fn between(self, run: fn(u64, Option<Mutant>) -> Report) -> Self {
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
        let has_files = Some(self.mutant == Mutant::ServeReplaced);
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
    fn every_mutant_is_listed_with_a_valid_plan() {
        let is_hunted = |mutant: &Mutant| HUNTS.iter().any(|hunt| hunt.mutant == *mutant);
        // The simulator has no TLS and no users. Tests of the transport and the library plant these.
        let is_elsewhere =
            |mutant: &Mutant| *mutant == Mutant::ShowSecretFirst || Mutant::OF_PERMISSIONS.contains(mutant);
        assert!(Mutant::ALL.iter().all(|mutant| is_hunted(mutant) != is_elsewhere(mutant)));
        assert!(Mutant::OF_SHARDS.iter().all(is_hunted));
        for json in HUNTS.iter().filter_map(|hunt| hunt.plan) {
            serde_json::from_str::<crate::Plan>(json).expect("a plan");
        }
    }
}
