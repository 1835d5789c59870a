//! Reputation and credits: a pure function of the entries of one audit log, in integers, so that every machine gets the same.
//!
//! An entry has the results of one round, and the standings after it. So a node needs only the last entry, and a verifier checks that
//! each follows from the one before. An entry names its own index: that of a former leader lands at another one, and does not count.
//!
//! Source: the values for memory and limit are those that Storj uses for its audit score.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::NodeId;

/// The name of the audit log with the results of the audits.
pub const CREDITS_LOG: &str = "_credits";

const VERSION: u32 = 1;
/// The score of a node without a bad result.
const FULL: u64 = 1_000_000_000;
/// Each result has a thousandth of the weight, so 41 failures in a row cost the reputation.
const MEMORY: u64 = 1000;
const LIMIT: u64 = 960_000_000;
/// More equal results in a row change a score no further.
const STEPS_MAX: u64 = 25_000;
const HOUR_MS: u64 = 3_600_000;

/// The results of audits of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// It showed the right piece.
    pub passed: u64,
    /// It had lost, changed or withheld the piece.
    pub failed: u64,
    /// It did not answer at all.
    pub absent: u64,
}

/// The record of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Standing {
    /// The share of right answers, in billionths. Recent ones weigh more.
    pub reputation: u64,
    /// The share of audits that it has answered, in the same way.
    pub presence: u64,
    /// The bytes that it has kept, times the hours for which audits have confirmed them.
    pub credits: u64,
    /// All its audits.
    pub audits: Tally,
}

/// The standings of all members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ledger {
    /// The Unix millisecond of the last round.
    pub at_ms: u64,
    /// The standing of each member.
    pub nodes: BTreeMap<NodeId, Standing>,
}

/// The results of a round, by member, with the bytes of its sound shards.
pub(crate) type Round = BTreeMap<NodeId, (Tally, u64)>;

/// One entry, as JSON. Each node has one row of numbers, so that an entry has room for 400 nodes.
#[derive(Serialize, Deserialize)]
struct Entry {
    version: u32,
    index: u64,
    at_ms: u64,
    /// Passed, failed, absent and bytes of the round. Then reputation, presence, credits, and all passed, failed and absent.
    nodes: BTreeMap<NodeId, [u64; 10]>,
}

impl Tally {
    pub(crate) fn add(&mut self, more: Self) {
        self.passed = self.passed.saturating_add(more.passed);
        self.failed = self.failed.saturating_add(more.failed);
        self.absent = self.absent.saturating_add(more.absent);
    }
}

impl Standing {
    /// Whether the node has its full rank for new shards and for reads.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.reputation >= LIMIT
    }

    fn after(mut self, found: Tally, bytes: u64, elapsed_ms: u64) -> Self {
        self.reputation = score(self.reputation, found.passed, found.failed);
        self.presence = score(self.presence, found.passed.saturating_add(found.failed), found.absent);
        self.audits.add(found);
        if found.passed > 0 && found.failed == 0 && self.is_trusted() {
            // A time without rounds, such as that of a stopped cluster, is not confirmed.
            let earned = u128::from(bytes) * u128::from(elapsed_ms.min(HOUR_MS)) / u128::from(HOUR_MS);
            let share =
                earned * u128::from(found.passed) / (u128::from(found.passed) + u128::from(found.absent));
            self.credits = self.credits.saturating_add(share as u64);
        }
        self
    }
}

impl Ledger {
    /// Takes the next entry of the log, and checks that its standings follow from its results and from all entries before.
    ///
    /// # Errors
    /// The reason why they do not.
    pub fn verify(&mut self, index: u64, entry: &[u8]) -> Result<(), String> {
        let Some((round, claimed)) = Self::read(index, entry)? else { return Ok(()) };
        *self = self.after(claimed.at_ms, &round);
        (*self == claimed)
            .then_some(())
            .ok_or_else(|| format!("the standings of entry {index} do not follow from the audits"))
    }

    /// The round and the standings of an entry. `None` if it does not count.
    pub(crate) fn read(index: u64, entry: &[u8]) -> Result<Option<(Round, Self)>, String> {
        let unreadable = || format!("entry {index} is of another release, or damaged");
        let entry = serde_json::from_slice::<Entry>(entry)
            .ok()
            .filter(|entry| entry.version == VERSION)
            .ok_or_else(unreadable)?;
        let (mut round, mut ledger) = (Round::new(), Self { at_ms: entry.at_ms, nodes: BTreeMap::new() });
        for (node, [passed, failed, absent, bytes, reputation, presence, credits, all @ ..]) in entry.nodes {
            round.insert(node, (Tally { passed, failed, absent }, bytes));
            let [passed, failed, absent] = all;
            ledger.nodes.insert(
                node,
                Standing { reputation, presence, credits, audits: Tally { passed, failed, absent } },
            );
        }
        Ok((entry.index == index).then_some((round, ledger)))
    }

    /// The entry with this index for a round.
    pub(crate) fn entry(&self, index: u64, at_ms: u64, round: &Round) -> Vec<u8> {
        let row = |((node, (found, bytes)), next): ((&NodeId, &(Tally, u64)), Standing)| {
            let Standing { reputation, presence, credits, audits: all } = next;
            (
                *node,
                [
                    found.passed,
                    found.failed,
                    found.absent,
                    *bytes,
                    reputation,
                    presence,
                    credits,
                    all.passed,
                    all.failed,
                    all.absent,
                ],
            )
        };
        let nodes = round.iter().zip(self.after(at_ms, round).nodes.into_values()).map(row).collect();
        serde_json::to_vec(&Entry { version: VERSION, index, at_ms, nodes }).expect("an entry is plain data")
    }

    pub(crate) fn distrusted(&self) -> BTreeSet<NodeId> {
        self.nodes.iter().filter(|(_, standing)| !standing.is_trusted()).map(|(node, _)| *node).collect()
    }

    /// A node that has left the cluster is in no round, and leaves the ledger.
    fn after(&self, at_ms: u64, round: &Round) -> Self {
        let next = |(node, (found, bytes)): (&NodeId, &(Tally, u64))| {
            let new = Standing { reputation: FULL, presence: FULL, credits: 0, audits: Tally::default() };
            let (before, since_ms) = self.nodes.get(node).map_or((new, at_ms), |known| (*known, self.at_ms));
            (*node, before.after(*found, *bytes, at_ms.saturating_sub(since_ms)))
        };
        Self { at_ms, nodes: round.iter().map(next).collect() }
    }
}

/// The bad results count last, so the good ones of a round never hide them.
fn score(before: u64, good: u64, bad: u64) -> u64 {
    let risen =
        (0..good.min(STEPS_MAX)).fold(before.min(FULL), |score, _| score + (FULL - score).div_ceil(MEMORY));
    (0..bad.min(STEPS_MAX)).fold(risen, |score, _| score - score / MEMORY)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId([1; 32]);

    fn round(passed: u64, failed: u64, absent: u64) -> Round {
        [(NODE, (Tally { passed, failed, absent }, 1000))].into()
    }

    fn after(rounds: &[Round]) -> Standing {
        let hourly = rounds.iter().zip(0..);
        hourly.fold(Ledger::default(), |ledger, (round, hour)| ledger.after(hour * HOUR_MS, round)).nodes
            [&NODE]
    }

    #[test]
    fn forty_one_failures_cost_the_reputation() {
        assert!(after(&[round(5000, 40, 0)]).is_trusted() && !after(&[round(5000, 41, 0)]).is_trusted());
        assert!(after(&[round(0, 60, 0), round(500, 0, 0)]).is_trusted(), "right answers bring it back");
    }

    #[test]
    fn absence_costs_no_reputation_and_earns_nothing() {
        let standing = after(&[round(1, 0, 0), round(0, 0, 700)]);
        assert_eq!((standing.reputation, standing.presence / 10_000_000, standing.credits), (FULL, 49, 0));
    }

    #[test]
    fn credits_are_confirmed_bytes_times_hours() {
        let rounds = [round(1, 0, 0), round(9, 0, 0), round(9, 1, 0), round(3, 0, 1), round(0, 0, 0)];
        assert_eq!(after(&rounds).credits, 1000 + 750);
    }

    #[test]
    fn verifier_skips_a_late_entry_and_finds_a_forged_one() {
        let (mut ledger, first) = (Ledger::default(), Ledger::default().entry(0, 0, &round(1, 50, 0)));
        assert_eq!([ledger.verify(0, &first), ledger.verify(1, &first)], [Ok(()), Ok(())]);
        assert_eq!(ledger.nodes[&NODE].audits.failed, 50);
        assert_eq!(ledger.clone().verify(2, &ledger.entry(2, 1, &round(1, 0, 0))), Ok(()));
        let forgetful = Ledger::default().entry(2, 1, &round(1, 0, 0));
        assert!(ledger.clone().verify(2, &forgetful).is_err() && ledger.verify(2, b"{}").is_err());
    }
}
