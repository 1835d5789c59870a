//! Runs a proposer of `slipring-names`: it carries out the machine's effects, and keeps its timers and its deadline.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};
use slipring_names::acceptor::{Claim, Seat};
use slipring_names::{Effect, Goal, Input, Member, Outcome, Proposer, Request, Response, Step, Wait};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::metrics::Metrics;
use crate::remote::Remotes;
use crate::state::State;
use crate::store::{Store, outdated};
use crate::vote_queues::{Answered, Asker, VoteQueues};

/// The time for the answers of a round, besides the round trips. It doubles each time that it is too short.
const ANSWERS_TIME: Duration = Duration::from_millis(400);
/// The unit of the backoff between rounds, besides one round trip. A backoff has at most `BACK_OFF_UNITS_MAX`.
const BACK_OFF: Duration = Duration::from_millis(10);
const BACK_OFF_UNITS_MAX: u32 = 8;
/// A proposer without a majority gives up after this time, so that its client can turn to another cluster.
const HOPELESS_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct Proposals {
    pub(crate) store: Arc<Store>,
    pub(crate) remotes: Arc<Remotes>,
    pub(crate) vote_queues: Arc<VoteQueues>,
    pub(crate) metrics: Metrics,
}

/// One proposer at work.
struct Run<'r> {
    all: &'r Proposals,
    seat: Seat,
    name: &'r Bytes,
    state: Arc<State>,
    answers: mpsc::UnboundedSender<Answered>,
    timer: Option<(Instant, u32)>,
    /// The number of times that answers were late.
    late: u32,
    began: Instant,
    /// A cluster that knew the decision.
    told_by: Option<Member>,
}

impl Proposals {
    /// Runs a proposer to its outcome. The error is `OutcomeUnknown` if a cluster may have voted for the goal's value.
    pub(crate) async fn run(
        &self,
        state: &Arc<State>,
        name: &Bytes,
        goal: Goal<Claim>,
        deadline: Instant,
    ) -> Result<Outcome<Claim>, Error> {
        let id = u128::from_le_bytes(self.store.node.random());
        let mut proposer = Proposer::new(id, goal, state.roster().members.clone());
        let (answers, answered) = mpsc::unbounded_channel();
        let (seat, state, began) = (state.voting_seat()?, Arc::clone(state), Instant::now());
        let mut run =
            Run { all: self, seat, name, state, answers, timer: None, late: 0, began, told_by: None };
        let ended = timeout_at(deadline, run.drive(&mut proposer, answered)).await;
        let outcome = ended.unwrap_or_else(|_| Err(run.no_majority())).map_err(|error| {
            match proposer.may_have_effect() {
                true => Error::new(ErrorKind::OutcomeUnknown, error.message),
                false => error,
            }
        })?;
        if let Outcome::Decided(claim) = &outcome {
            run.announce(claim, deadline).await;
        }
        Ok(outcome)
    }

    /// Decides a name, with this claim unless another one may have got it. Returns the decision.
    pub(crate) async fn decide(
        &self,
        state: &Arc<State>,
        name: &Bytes,
        claim: Claim,
        deadline: Instant,
    ) -> Result<Claim, Error> {
        match self.run(state, name, Goal::Take { value: claim, home: None }, deadline).await? {
            Outcome::Decided(claim) => Ok(claim),
            Outcome::Reserved(_) | Outcome::Absent => {
                unreachable!("a classic round with a value ends with a decision")
            }
        }
    }

    /// Whether this node has a link to a member, or is in it.
    pub(crate) fn is_linked(&self, seat: Seat, member: Member) -> bool {
        member == seat.member || self.remotes.get(seat, member).contact().is_linked()
    }

    /// Whether no node of a member has answered this node's last attempt.
    pub(crate) fn is_away(&self, seat: Seat, member: Member) -> bool {
        member != seat.member && self.remotes.get(seat, member).contact().problem.is_some()
    }

    /// The titles of the members that are away.
    pub(crate) fn away(&self, state: &State) -> Vec<String> {
        let away = state.others().filter(|member| self.is_away(state.seat(), *member));
        away.filter_map(|member| Some(state.roster().profiles.get(&member)?.title())).collect()
    }
}

impl Run<'_> {
    async fn drive(
        &mut self,
        proposer: &mut Proposer<Claim>,
        mut answered: mpsc::UnboundedReceiver<Answered>,
    ) -> Result<Outcome<Claim>, Error> {
        let (mut copies, mut effects, mut input) = (self.all.store.copies(), Vec::new(), Input::Started);
        // The copy may have changed since the caller took it.
        copies.mark_changed();
        loop {
            proposer.handle(input, &mut effects);
            for effect in effects.drain(..) {
                if let Some(outcome) = self.apply(effect)? {
                    return Ok(outcome);
                }
            }
            let (at, turn) = self.timer.unwrap_or((self.began, 0));
            input = tokio::select! {
                biased;
                Some((from, turn, response)) = answered.recv() => {
                    if matches!(response, Some(Response::Decided(_))) {
                        self.told_by.get_or_insert(from);
                    }
                    Input::Answered { from, turn, response }
                }
                _ = copies.changed() => {
                    let copy = copies.borrow_and_update().clone();
                    self.state = copy.filter(|state| state.seat() == self.seat).ok_or_else(outdated)?;
                    self.state.voting_seat()?;
                    Input::Regrouped(self.state.roster().members.clone())
                }
                () = sleep_until(at), if self.timer.is_some() => {
                    (self.timer, self.late) = (None, self.late + 1);
                    Input::Expired(turn)
                }
            };
        }
    }

    fn apply(&mut self, effect: Effect<Claim>) -> Result<Option<Outcome<Claim>>, Error> {
        let Proposals { store, remotes, vote_queues, metrics } = self.all;
        match effect {
            Effect::Ask { to, turn, request } => {
                if to == self.seat.member && matches!(request.step, Step::Prepare(_)) {
                    metrics.classic_rounds.inc();
                }
                vote_queues.send(
                    self.seat,
                    to,
                    (self.name.clone(), request),
                    Asker::Proposer(self.answers.clone(), turn),
                );
            }
            Effect::Arm(turn, Wait::ForAnswers) => {
                let wait = (ANSWERS_TIME + self.round_trip() * 3) * (1 << self.late.min(3));
                self.timer = Some((Instant::now() + wait, turn));
            }
            Effect::Arm(turn, Wait::BackOff(failures)) => {
                let has_majority =
                    self.state.roster().members.is_quorum(|member| !self.all.is_away(self.seat, *member));
                if !has_majority && self.began.elapsed() >= HOPELESS_AFTER {
                    return Err(self.no_majority());
                }
                let longest = (BACK_OFF + self.round_trip()) * (2 * failures).min(BACK_OFF_UNITS_MAX);
                let share = u32::from(u8::from_le_bytes(store.node.random()));
                // The end of a backoff is no late answer.
                (self.timer, self.late) =
                    (Some((Instant::now() + longest * share / 256, turn)), self.late.saturating_sub(1));
            }
            Effect::Regroup(member) if member == self.seat.member => store.is_outdated.notify_one(),
            Effect::Regroup(member) => remotes.get(self.seat, member).wake.notify_one(),
            Effect::Settle(outcome) => return Ok(Some(outcome)),
        }
        Ok(None)
    }

    /// Tells the decision to the clusters that may not know it. It waits for this cluster, so that the client finds it in a local read.
    async fn announce(&self, claim: &Claim, deadline: Instant) {
        let notice =
            || (self.name.clone(), Request { epoch: self.state.epoch(), step: Step::Learn(claim.clone()) });
        if self.told_by.is_none() {
            self.state
                .others()
                .for_each(|member| self.all.vote_queues.send(self.seat, member, notice(), Asker::Absent));
        }
        if self.told_by != Some(self.seat.member) {
            // The decision holds without the notice.
            drop(timeout_at(deadline, self.all.vote_queues.ask(self.seat, self.seat.member, notice())).await);
        }
    }

    /// The longest round trip to a member.
    fn round_trip(&self) -> Duration {
        let measured = self
            .state
            .others()
            .filter_map(|member| self.all.remotes.get(self.seat, member).contact().round_trip);
        measured.max().unwrap_or_default()
    }

    fn no_majority(&self) -> Error {
        let away = self.all.away(&self.state);
        Error::unavailable(match away.is_empty() {
            true => {
                "the clusters did not decide in time (see `slipring status` and `slipring federation status`)"
                    .to_owned()
            }
            false => format!(
                "no majority of the clusters answers, with {} away (see `slipring federation status`)",
                away.join(", ")
            ),
        })
    }
}
