//! One attempt to take, read or finish a name.
//!
//! A fast round asks the proposer's own cluster, and then all others at once. The votes of all are the decision. After a collision,
//! or with a cluster away, classic rounds follow: a majority promises, and a majority votes.
//!
//! Invariant: settles at most once. After its value may have got a vote, it settles only with the decision. The owner keeps the
//! deadline: [`Proposer::may_have_effect`] then tells a refusal from an unknown outcome.

use std::collections::BTreeSet;

use crate::members::{Member, Members, is_majority};
use crate::message::{Ballot, Request, Response, Step, Vote};

/// The purpose of a proposer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Goal<V> {
    /// Give the name this value, unless it gets another one.
    Take {
        /// The value.
        value: V,
        /// The cluster that begins a fast round. It must be absent if an earlier attempt may have proposed the same request,
        /// because [`Outcome::Reserved`] would then be no refusal. It should be absent while a cluster is away.
        home: Option<Member>,
    },
    /// Learn the value, or that there is none. This changes nothing unless the name is reserved.
    Read,
    /// Decide a name that has a vote.
    Finish,
    /// The same, and then store the decision in a majority of the next members.
    Sweep,
}

/// The result of a proposer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome<V> {
    /// The name has this value for good.
    Decided(V),
    /// The home cluster has voted for this other value. Nothing was done.
    Reserved(V),
    /// The name had no value when the proposer began.
    Absent,
}

/// An event for the machine.
#[derive(Clone, Debug)]
pub enum Input<V> {
    /// The first input.
    Started,
    /// A cluster has answered.
    Answered {
        /// The cluster.
        from: Member,
        /// As in [`Effect::Ask`].
        turn: u32,
        /// `None` if no answer will come. The request may have had its effect.
        response: Option<Response<V>>,
    },
    /// The timer of this turn has expired.
    Expired(u32),
    /// The owner has learned the members of another epoch.
    Regrouped(Members),
}

/// A task for the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect<V> {
    /// Send a request.
    Ask {
        /// The cluster.
        to: Member,
        /// The number to return with the answer.
        turn: u32,
        /// The request.
        request: Request<V>,
    },
    /// Set the timer of a turn.
    Arm(u32, Wait),
    /// This cluster knows a later epoch. Fetch its members.
    Regroup(Member),
    /// Pass the outcome to the client. If it is a decision, tell it to all clusters, without waiting for them.
    Settle(Outcome<V>),
}

/// The reason for a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The answers take a few round trips at most.
    ForAnswers,
    /// This many rounds have failed. Wait for a random time that grows with them, so that one rival gets through.
    BackOff(u32),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase<V> {
    BackingOff,
    Reading,
    AtHome(V),
    Fast(V),
    /// With the highest vote so far.
    Preparing(Ballot, Option<Vote<V>>),
    Accepting(V),
    Spreading(V),
    Settled,
}

/// The machine of one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposer<V> {
    id: u128,
    goal: Goal<V>,
    members: Members,
    phase: Phase<V>,
    /// Rises with each phase, so that late answers and timers do not count.
    turn: u32,
    /// The clusters that have granted the request of this turn, and those that will not.
    granted: BTreeSet<Member>,
    refused: BTreeSet<Member>,
    /// The highest round that it has run or seen.
    round: u32,
    failures: u32,
    may_have_effect: bool,
}

impl<V: Clone + PartialEq> Proposer<V> {
    /// Creates a proposer. No other one may ever have its id, in any cluster.
    #[must_use]
    pub fn new(id: u128, goal: Goal<V>, members: Members) -> Self {
        let (granted, refused) = Default::default();
        Self {
            id,
            goal,
            members,
            phase: Phase::BackingOff,
            turn: 0,
            granted,
            refused,
            round: 0,
            failures: 0,
            may_have_effect: false,
        }
    }

    /// Whether a cluster may have voted for its value.
    #[must_use]
    pub fn may_have_effect(&self) -> bool {
        self.may_have_effect
    }

    /// Applies one input. Never blocks, never fails, never reads a clock.
    pub fn handle(&mut self, input: Input<V>, effects: &mut Vec<Effect<V>>) {
        match input {
            _ if self.phase == Phase::Settled => {}
            Input::Started => self.start(effects),
            Input::Answered { from, turn, response } => self.answered(from, turn, response, effects),
            Input::Expired(turn) if turn == self.turn => self.go_on(effects),
            Input::Regrouped(members) if members.epoch() > self.members.epoch() => {
                // Answers count only under the members for which they were asked.
                self.members = members;
                self.go_on(effects);
            }
            Input::Expired(_) | Input::Regrouped(_) => {}
        }
    }

    fn start(&mut self, effects: &mut Vec<Effect<V>>) {
        let votes = |home: &Member| {
            self.members.allows_fast_round() && self.members.all().any(|member| member == *home)
        };
        match self.goal.clone() {
            Goal::Take { value, home: Some(home) } if votes(&home) => {
                self.may_have_effect = true;
                self.ask(
                    Phase::AtHome(value.clone()),
                    Step::VoteFast(value),
                    |member| member == home,
                    effects,
                );
            }
            Goal::Read => self.ask(Phase::Reading, Step::Read, |_| true, effects),
            Goal::Take { .. } | Goal::Finish | Goal::Sweep => self.prepare(effects),
        }
    }

    /// Gives up the turn, and begins the next one.
    fn go_on(&mut self, effects: &mut Vec<Effect<V>>) {
        match &self.phase {
            Phase::Spreading(value) => self.spread(value.clone(), effects),
            _ => self.prepare(effects),
        }
    }

    fn answered(
        &mut self,
        from: Member,
        turn: u32,
        response: Option<Response<V>>,
        effects: &mut Vec<Effect<V>>,
    ) {
        let is_granted = match (response, &mut self.phase) {
            (Some(Response::Decided(theirs)), Phase::Spreading(value)) => theirs == *value,
            (Some(Response::Decided(value)), _) => return self.decide(value, effects),
            _ if turn != self.turn => return,
            (Some(Response::Stale { .. }), _) => {
                effects.push(Effect::Regroup(from));
                false
            }
            (Some(Response::Refused { rival: Some(rival), .. }), Phase::AtHome(value)) if rival != *value => {
                self.may_have_effect = false;
                return self.settle(Outcome::Reserved(rival), effects);
            }
            (Some(Response::Refused { promised, .. }), _) => {
                self.round = self.round.max(promised.map_or(0, |ballot| ballot.round));
                false
            }
            (Some(Response::Granted(Some(vote))), Phase::Preparing(_, highest)) => {
                // Fast votes for different values prove that no fast round has won, so any of them will do.
                if highest.as_ref().is_none_or(|highest| vote.ballot > highest.ballot) {
                    *highest = Some(vote);
                }
                true
            }
            (response, _) => response.is_some(),
        };
        if is_granted { &mut self.granted } else { &mut self.refused }.insert(from);
        if self.is_enough(|member| self.granted.contains(member)) {
            self.succeed(effects);
        } else if !self.is_enough(|member| !self.refused.contains(member)) {
            self.fail(effects);
        }
    }

    /// Whether the members that agree complete the phase.
    fn is_enough(&self, agrees: impl Fn(&Member) -> bool) -> bool {
        match (&self.phase, &self.goal) {
            (Phase::AtHome(_), Goal::Take { home: Some(home), .. }) => agrees(home),
            (Phase::Fast(_), _) => self.members.is_fast_quorum(agrees),
            (Phase::Spreading(_), _) => is_majority(self.members.next(), agrees),
            _ => self.members.is_quorum(agrees),
        }
    }

    fn succeed(&mut self, effects: &mut Vec<Effect<V>>) {
        match std::mem::replace(&mut self.phase, Phase::BackingOff) {
            Phase::AtHome(value) if self.members.all().count() > 1 => {
                let home = self.granted.clone();
                self.ask(
                    Phase::Fast(value.clone()),
                    Step::VoteFast(value),
                    |member| !home.contains(&member),
                    effects,
                );
                self.granted = home;
            }
            Phase::AtHome(value) | Phase::Fast(value) | Phase::Accepting(value) => {
                self.decide(value, effects)
            }
            Phase::Preparing(ballot, highest) => {
                let own = if let Goal::Take { value, .. } = &self.goal { Some(value.clone()) } else { None };
                self.may_have_effect |= highest.is_none() && own.is_some();
                match highest.map(|vote| vote.value).or(own) {
                    Some(value) => self.ask(
                        Phase::Accepting(value.clone()),
                        Step::Accept(ballot, value),
                        |_| true,
                        effects,
                    ),
                    None => self.settle(Outcome::Absent, effects),
                }
            }
            Phase::Reading => self.settle(Outcome::Absent, effects),
            Phase::Spreading(value) => self.settle(Outcome::Decided(value), effects),
            phase @ (Phase::BackingOff | Phase::Settled) => self.phase = phase,
        }
    }

    fn fail(&mut self, effects: &mut Vec<Effect<V>>) {
        match self.phase {
            // Rivals may begin their first classic rounds together, because the highest ballot wins.
            Phase::AtHome(_) | Phase::Fast(_) | Phase::Reading => self.prepare(effects),
            Phase::Preparing(..) | Phase::Accepting(_) => {
                self.failures = self.failures.saturating_add(1);
                self.enter(Phase::BackingOff);
                effects.push(Effect::Arm(self.turn, Wait::BackOff(self.failures)));
            }
            // The timer of the turn is set.
            Phase::Spreading(_) | Phase::BackingOff | Phase::Settled => {}
        }
    }

    fn prepare(&mut self, effects: &mut Vec<Effect<V>>) {
        // A ballot must not be used twice. A proposer without a further round waits for its deadline.
        let Some(round) = self.round.checked_add(1) else { return self.enter(Phase::BackingOff) };
        self.round = round;
        let ballot = Ballot::new(self.members.epoch(), round, self.id);
        self.ask(Phase::Preparing(ballot, None), Step::Prepare(ballot), |_| true, effects);
    }

    fn decide(&mut self, value: V, effects: &mut Vec<Effect<V>>) {
        match self.goal {
            // A cluster that knows the decision answers at once, so the next members may have no vote for it.
            Goal::Sweep => self.spread(value, effects),
            _ => self.settle(Outcome::Decided(value), effects),
        }
    }

    fn spread(&mut self, value: V, effects: &mut Vec<Effect<V>>) {
        let next = self.members.next().clone();
        self.ask(
            Phase::Spreading(value.clone()),
            Step::Learn(value),
            |member| next.contains(&member),
            effects,
        );
    }

    fn ask(
        &mut self,
        phase: Phase<V>,
        step: Step<V>,
        is_asked: impl Fn(Member) -> bool,
        effects: &mut Vec<Effect<V>>,
    ) {
        self.enter(phase);
        let (turn, request) = (self.turn, Request { epoch: self.members.epoch(), step });
        let asked = self.members.all().filter(|member| is_asked(*member));
        effects.extend(asked.map(|to| Effect::Ask { to, turn, request: request.clone() }));
        effects.push(Effect::Arm(turn, Wait::ForAnswers));
    }

    fn settle(&mut self, outcome: Outcome<V>, effects: &mut Vec<Effect<V>>) {
        self.enter(Phase::Settled);
        effects.push(Effect::Settle(outcome));
    }

    fn enter(&mut self, phase: Phase<V>) {
        (self.phase, self.turn) = (phase, self.turn.wrapping_add(1));
        self.granted.clear();
        self.refused.clear();
    }
}

#[cfg(test)]
mod tests;
