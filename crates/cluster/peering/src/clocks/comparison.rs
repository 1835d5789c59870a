//! Comparison of the clocks of a cluster: the time that the nodes agree on, and how much of it is certain.
//!
//! This node stores each clock as its offset to the node's monotonic clock. So a jump of a wall clock is visible at
//! once and moves nothing by itself. The agreed time is the median of the recently read offsets, and the earlier of the
//! two middle ones if their number is even. One wrong clock among three changes nothing. Values are dropped by a time
//! that a majority of all members' clocks have passed.
//!
//! While members are away, the clocks that answer may be too few to outvote a wrong clock. The agreed time is then in
//! holdover: it stays with the clock that continues the time which a majority has last confirmed.
//!
//! Invariant: while the clocks of a majority of the members are right, the agreed time and the time for dropping are
//! never ahead. If most of the clocks that answer are right, both are behind by at most half the duration of an answer.
//! The other clocks have no influence.
//! Source: Marzullo, Owicki, "Maintaining the Time in a Distributed System" (1983), simplified to a median.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use slipring_model::{Moment, NodeId, planted};

use super::steady::{SettlingTime, Steady};

/// Clocks that are at most this far apart agree well enough to decide when values expire. In microseconds.
pub(crate) const NEAR_US: i64 = 10_000_000;
/// A clock is reported if it is further than this from the agreed time. In microseconds.
const OFF_US: i64 = 500_000;
/// If this node's clock is at most this far from the agreed time, the node uses its own clock. Readings of other clocks
/// are less exact. In microseconds.
const OWN_US: i64 = 100_000;
/// In holdover, the agreed time follows a single clock that is at most this far from it. In microseconds.
const HOLDOVER_US: u64 = 1_000_000;
/// How long a reading is valid.
const READING_LIFE: Duration = Duration::from_secs(10);
/// An answer that takes longer is ignored, because its reading is too inexact.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_millis(900);
/// The maximum number of clocks to ask in one round. It is high enough to read every member's clock within the life of
/// a reading.
const QUESTIONS_MAX: usize = 128;
/// The minimum interval between two reports of the same clock.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// If no other clock confirms a clock, it must be steady for this long after a step before the node believes it.
const SETTLING_ALONE: Duration = Duration::from_secs(600);
/// After a forward step of a majority of clocks, they must be steady for this long before values are dropped by them.
const SETTLING_MAJORITY: Duration = Duration::from_secs(10);

/// An input of the comparison.
#[derive(Clone, Debug)]
pub(crate) enum Input {
    /// A round begins.
    Ticked {
        /// The reading of this node's wall clock, in Unix microseconds.
        wall_us: u64,
        /// The other members.
        members: BTreeSet<NodeId>,
    },
    /// A member has answered with the reading of its wall clock.
    Told {
        /// The member.
        peer: NodeId,
        /// The reading, in Unix microseconds.
        wall_us: u64,
        /// When this node sent the question.
        asked: Moment,
    },
    /// A member has answered with its agreed time, which a majority of the clocks has confirmed.
    Confirmed {
        /// That time, in Unix microseconds.
        time_us: u64,
        /// When this node sent the question.
        asked: Moment,
    },
}

/// An action that the comparison requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Ask a member for the reading of its wall clock.
    Ask {
        /// The member.
        peer: NodeId,
    },
    /// Use this judgement from now on.
    Judge(Judgement),
    /// Report a wrong clock.
    Report {
        /// The node with the wrong clock.
        node: NodeId,
        /// How many milliseconds the clock is ahead of the agreed time. Negative if the clock is behind.
        by_ms: i64,
    },
    /// Report that a clock is right again.
    Withdraw {
        /// The node with this clock.
        node: NodeId,
    },
}

/// The result of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Judgement {
    /// The agreed time minus this node's monotonic time, in microseconds.
    pub time_us: i64,
    /// The time by which values are dropped, in the same form. `None` while too few clocks are known.
    pub drop_us: Option<i64>,
    /// Whether enough clocks agree to decide when values expire.
    pub is_agreed: bool,
    /// Whether the clocks that answer differ, and are too few to outvote the wrong ones.
    pub is_disputed: bool,
    /// The times that may be right, in ascending order and in the form of `time_us`. There is exactly one once a majority
    /// has confirmed it, and none before another member has answered.
    pub possible_us: Vec<i64>,
    /// How many milliseconds each recently read clock is ahead of the agreed time, including this node's clock.
    pub ahead_ms: BTreeMap<NodeId, i64>,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    offset_us: i64,
    at: Moment,
    /// The maximum error of the reading.
    error_us: i64,
}

impl Reading {
    /// Returns the first of the `expected` offsets that the reading may mean, and otherwise the earliest time that it may
    /// mean. A value may live a moment too long, but must never expire too early.
    fn least_us(&self, expected: [i64; 2]) -> i64 {
        let may_mean = |offset_us: &i64| offset_us.abs_diff(self.offset_us) <= self.error_us.unsigned_abs();
        expected.into_iter().find(may_mean).unwrap_or(self.offset_us.saturating_sub(self.error_us))
    }
}

/// The state of the comparison in one process.
#[derive(Debug)]
pub(super) struct Clocks {
    me: NodeId,
    /// Whether this is the first process in its data directory. If so, its first clock needs no confirmation.
    is_first_start: bool,
    own_us: Option<i64>,
    members: BTreeSet<NodeId>,
    readings: BTreeMap<NodeId, Reading>,
    /// The next member to ask, if one round does not ask all of them.
    next: Option<NodeId>,
    /// This node's own clock, as believed while there is no other member.
    alone: Steady,
    /// The last offset on which a majority of the members' clocks agreed.
    agreed_us: Option<i64>,
    /// Whether that offset goes back to a comparison in which no minority of wrong clocks could decide.
    is_confirmed: bool,
    dropping: Steady,
    reported: BTreeMap<NodeId, Moment>,
}

impl Clocks {
    pub(super) fn new(me: NodeId, is_first_start: bool) -> Self {
        Self {
            me,
            is_first_start,
            own_us: None,
            members: BTreeSet::new(),
            readings: BTreeMap::new(),
            next: None,
            alone: Steady::default(),
            agreed_us: None,
            is_confirmed: false,
            dropping: Steady::default(),
            reported: BTreeMap::new(),
        }
    }

    /// Whether the clocks of a majority of the members were read recently.
    pub(super) fn knows_majority(&self) -> bool {
        self.readings.len() + 1 >= self.majority()
    }

    /// The offset of the agreed time, if a majority of the clocks has confirmed it.
    pub(super) fn confirmed_us(&self) -> Option<i64> {
        self.agreed_us.filter(|_| self.is_confirmed)
    }

    /// Applies one input. Never blocks, never fails, never reads a clock.
    pub(super) fn handle(&mut self, now: Moment, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Ticked { wall_us, members } => {
                self.own_us = Some(offset_us(wall_us, now));
                self.members = members;
                self.members.remove(&self.me);
                let Self { members, readings, .. } = self;
                readings
                    .retain(|peer, reading| members.contains(peer) && now.since(reading.at) < READING_LIFE);
                self.ask(effects);
            }
            Input::Told { peer, wall_us, asked } => {
                let took = now.since(asked);
                if !self.members.contains(&peer) || took > ANSWER_TIMEOUT {
                    return;
                }
                let midway = Moment(asked.0 + u64::try_from(took.as_micros() / 2).unwrap_or(0));
                let error_us = i64::try_from(took.as_micros() / 2).unwrap_or(i64::MAX / 2);
                let reading = Reading { offset_us: offset_us(wall_us, midway), at: now, error_us };
                self.readings.insert(peer, reading);
            }
            Input::Confirmed { time_us, asked } => {
                if self.is_confirmed || now.since(asked) > ANSWER_TIMEOUT {
                    return;
                }
                let took_us = now.0.saturating_sub(asked.0);
                let midway = Moment(asked.0 + took_us / 2);
                let error_us = (took_us / 2).cast_signed();
                let reading = Reading { offset_us: offset_us(time_us, midway), at: now, error_us };
                self.agreed_us = self.own_us.map(|own_us| reading.least_us([own_us; 2]));
                self.is_confirmed = self.agreed_us.is_some();
            }
        }
        if let Some(own_us) = self.own_us {
            let judgement = self.judge(now, own_us);
            self.report(now, &judgement, effects);
            effects.push(Effect::Judge(judgement));
        }
    }

    fn ask(&mut self, effects: &mut Vec<Effect>) {
        let first = self.next.unwrap_or_default();
        let mut turns = self.members.range(first..).chain(self.members.range(..first));
        effects.extend(turns.by_ref().take(QUESTIONS_MAX).map(|peer| Effect::Ask { peer: *peer }));
        self.next = turns.next().copied();
    }

    fn judge(&mut self, now: Moment, own_us: i64) -> Judgement {
        // Slow answers must not move the time of a node that cannot use its own clock.
        let kept_us = self.confirmed_us().filter(|time_us| time_us.abs_diff(own_us) > OWN_US.unsigned_abs());
        let expected = [kept_us.unwrap_or(own_us), own_us];
        let mut clocks: Vec<i64> = self.readings.values().map(|reading| reading.least_us(expected)).collect();
        clocks.push(own_us);
        clocks.sort_unstable();
        let (time_us, is_agreed) = match self.members.is_empty() {
            true => (self.time_alone(now, own_us), true),
            false => self.time_together(own_us, &clocks),
        };
        self.see_dropping(now, &clocks);
        let mut judgement = Judgement { time_us, is_agreed, ..Judgement::default() };
        judgement.drop_us = self.dropping.offset_us().filter(|_| clocks.len() >= self.majority());
        let candidates = self.candidates(&clocks);
        judgement.is_disputed = clocks.len() >= self.majority() && !are_close(candidates);
        judgement.possible_us = match self.confirmed_us() {
            Some(confirmed_us) => vec![confirmed_us],
            None if clocks.len() > 1 => candidates.to_vec(),
            None => Vec::new(),
        };
        // Planted bug: a node decides by its own clock alone whether a value has expired.
        if planted("JudgeByOwnClock") {
            judgement.possible_us = vec![own_us];
            judgement.time_us = own_us;
        }
        // Planted bug: a node removes expired values by its own clock alone.
        if planted("SweepByOwnClock") {
            judgement.drop_us = Some(own_us);
        }
        let offsets = self.readings.iter().map(|(peer, reading)| (*peer, reading.offset_us));
        judgement.ahead_ms = offsets
            .chain([(self.me, own_us)])
            .map(|(node, offset_us)| (node, offset_us.saturating_sub(judgement.time_us) / 1_000))
            .collect();
        judgement
    }

    /// More than half of all members.
    fn majority(&self) -> usize {
        self.members.len().div_ceil(2) + 1
    }

    /// The sorted clocks without those that are outvoted. If a majority of all clocks is right and a majority answers,
    /// a right clock remains.
    fn candidates<'c>(&self, clocks: &'c [i64]) -> &'c [i64] {
        let wrong_max = self.members.len() + 1 - self.majority();
        let right_min = clocks.len().saturating_sub(wrong_max);
        let outvoted = right_min.saturating_sub(1).min((clocks.len() - 1) / 2);
        clocks.get(outvoted..clocks.len() - outvoted).unwrap_or(clocks)
    }

    fn time_alone(&mut self, now: Moment, own_us: i64) -> i64 {
        if self.alone.offset_us().is_none() {
            self.alone.believe(self.agreed_us.unwrap_or(own_us));
        }
        self.alone.see(now, own_us, SettlingTime { ahead: SETTLING_ALONE, back: SETTLING_ALONE });
        let time_us = self.alone.offset_us().unwrap_or(own_us);
        self.agreed_us = Some(time_us);
        self.is_confirmed = true;
        time_us
    }

    /// Returns the agreed time, and whether enough clocks are near the median. If too few members answer for a
    /// majority, it is enough that the known clocks agree.
    fn time_together(&mut self, own_us: i64, clocks: &[i64]) -> (i64, bool) {
        self.alone = Steady::default();
        let median = clocks.get((clocks.len() - 1) / 2).copied().unwrap_or(own_us);
        let is_near = |clock: &&i64| clock.abs_diff(median) <= NEAR_US.unsigned_abs();
        let near = clocks.iter().filter(is_near).count();
        let has_majority = near >= self.majority();
        let candidates = self.candidates(clocks);
        // Planted bug: leases follow the median of the clocks that answer, even if it may be a wrong clock.
        if let Some(last_us) = self.confirmed_us().filter(|_| !planted("LeaseFollowsMedian")) {
            let nearest =
                candidates.iter().copied().min_by_key(|clock| clock.abs_diff(last_us)).unwrap_or(median);
            if has_majority || clocks.len() >= self.majority() && nearest.abs_diff(last_us) <= HOLDOVER_US {
                self.agreed_us = Some(nearest);
            }
        } else if has_majority {
            self.agreed_us = Some(median);
            self.is_confirmed |= are_close(candidates);
        }
        // Without a majority, the last offset that a majority agreed on stays valid.
        let time_us = self.agreed_us.unwrap_or(median);
        let is_own = own_us.abs_diff(time_us) <= OWN_US.unsigned_abs();
        (if is_own { own_us } else { time_us }, near == clocks.len() || has_majority)
    }

    /// Updates the time for dropping: the latest time that a majority of all members' clocks have passed.
    fn see_dropping(&mut self, now: Moment, clocks: &[i64]) {
        let Some(passed_us) = clocks.len().checked_sub(self.majority()).and_then(|at| clocks.get(at)) else {
            return;
        };
        let is_alone = self.members.is_empty();
        if self.dropping.offset_us().is_none() && (!is_alone || self.is_first_start) {
            self.dropping.believe(*passed_us);
        }
        let ahead = if is_alone { SETTLING_ALONE } else { SETTLING_MAJORITY };
        self.dropping.see(now, *passed_us, SettlingTime { ahead, back: Duration::ZERO });
    }

    /// Reports each wrong clock, at most once per `REPORT_INTERVAL`.
    fn report(&mut self, now: Moment, judgement: &Judgement, effects: &mut Vec<Effect>) {
        self.reported.retain(|node, _| *node == self.me || self.members.contains(node));
        for (node, by_ms) in &judgement.ahead_ms {
            let error_us = self.readings.get(node).map_or(0, |reading| reading.error_us);
            let is_off = by_ms.unsigned_abs() > ((OFF_US + error_us) / 1_000).unsigned_abs();
            let is_due = self.reported.get(node).is_none_or(|at| now.since(*at) >= REPORT_INTERVAL);
            if is_off && is_due {
                self.reported.insert(*node, now);
                effects.push(Effect::Report { node: *node, by_ms: *by_ms });
            } else if by_ms.unsigned_abs() <= (OFF_US / 1_000).unsigned_abs()
                && self.reported.remove(node).is_some()
            {
                effects.push(Effect::Withdraw { node: *node });
            }
        }
    }
}

/// Whether sorted clocks show the same time, as exactly as nodes can tell.
fn are_close(clocks: &[i64]) -> bool {
    clocks
        .first()
        .zip(clocks.last())
        .is_none_or(|(first, last)| first.abs_diff(*last) <= OWN_US.unsigned_abs())
}

/// Converts the reading of a wall clock to an offset to this node's monotonic clock. The reading may be any number.
fn offset_us(wall_us: u64, now: Moment) -> i64 {
    let monotonic_us = i64::try_from(now.0).unwrap_or(i64::MAX);
    i64::try_from(wall_us).unwrap_or(i64::MAX).saturating_sub(monotonic_us)
}

#[cfg(test)]
mod tests;
