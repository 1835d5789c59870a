//! An exhaustive model of the purge: one key on three replicas, with the real cells and floors, under every order of events.
//!
//! A replica may send its cell to another one at any time. That stands for replication, hints, read repair and exchanges, and a lost
//! message is one that is never sent. A late message arrives at any later time, at any replica, and any number of times.
//!
//! Each step of a round ends as early as it can. A slower round adds no behaviour, because replicas may send and sync at any time.
//! Only rounds count as epochs, because no other layout moves a fence.
//!
//! Limits: the writes and rounds of a scene, one late message with one retry, and one loss of power. The model has no expiry, subkeys,
//! moves or retired actors. Each round seals the latest stamp of any replica.

use std::hash::{Hash, Hasher};

use slipring_model::{Bug, Floor, Floors};
use slipring_service::Change;
use stateright::{Checker, HasDiscoveries, Model, Property};

use super::record::Record;
use super::replica::{Replica, numbers};

pub(crate) const NO_RETURN: &str = "no deleted value returns";
const NO_LOSS: &str = "no live write is lost";
pub(crate) const EXACT: &str = "each value is the same as without a purge";

const REPLICAS: usize = 3;
/// Each sender with each receiver.
const LINKS: [(usize, usize); 6] = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];

/// A deliberate bug, which the search must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// A replica accepts messages from before its last round.
    NoFence,
    /// A retry sends the old cell under the new epoch.
    RetryKeepsCell,
    /// A round does not wait for the disks.
    ConfirmBeforeSync,
    /// A round does not wait for the last replica.
    ConfirmByMajority,
    /// A sum does not name its first dot. This bug is planted in the real cell.
    SumWithoutOrigin,
}

/// The bounds of one search.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scene {
    /// The writes in their order, each with the replicas that may coordinate it.
    pub(crate) writes: Vec<(&'static Change, &'static [usize])>,
    pub(crate) rounds: u64,
    /// With stopped clocks, only cells and floors raise the stamps. Otherwise the clocks agree, and move on with each write.
    pub(crate) has_stopped_clocks: bool,
    pub(crate) has_late_message: bool,
    /// The replica that may lose power.
    pub(crate) fragile: Option<usize>,
    pub(crate) mistake: Option<Mistake>,
}

#[derive(Clone, Debug, PartialEq, Hash)]
struct Message {
    record: Record,
    /// The epoch under which the record was read.
    epoch: u64,
    /// The sender, as long as it may retry.
    sender: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Hash)]
enum Round {
    /// The leader waits until the replicas have its layout.
    Surveying,
    /// The links over which the exchanges must still send.
    Exchanging([bool; LINKS.len()]),
    /// The replicas have exchanged and synced.
    Confirmed,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct State {
    replicas: [Replica; REPLICAS],
    /// The floors of the latest layout.
    floors: Floors,
    round: Round,
    written: usize,
    /// The rounds that have moved the floors.
    moves: u64,
    /// Whether a replica has started since the last round.
    has_start: bool,
    may_delay: bool,
    late: Option<Message>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    /// A replica coordinates the next write.
    Write(usize),
    /// A cell arrives without delay.
    Send {
        from: usize,
        to: usize,
    },
    /// A replica reads its cell for the late message.
    Delay(usize),
    /// The late message arrives.
    Deliver(usize),
    /// The sender of the late message sends it again under a newer epoch.
    Retry,
    Sync(usize),
    LosePower(usize),
    /// The layout group agrees on the round.
    Advance,
    Adopt(usize),
    RemoveTrace(usize),
}

impl State {
    fn records(&self) -> impl Iterator<Item = &Record> {
        self.replicas.iter().map(|replica| &replica.record)
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { replicas, floors, round, written, moves, has_start, may_delay, late } = self;
        (replicas, numbers(floors), round, written, moves, has_start, may_delay, late).hash(hasher);
    }
}

impl Scene {
    /// Returns a broken property, and a way to break it.
    pub(crate) fn search(self) -> Option<(&'static str, String)> {
        let checker = self.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let broken =
            [NO_RETURN, NO_LOSS, EXACT].into_iter().find_map(|name| Some((name, checker.discovery(name)?)));
        if broken.is_none() {
            checker.assert_properties();
        }
        println!("{:?}: {} states", checker.model(), checker.unique_state_count());
        broken.map(|(name, path)| (name, format!("{:?}", path.into_actions())))
    }

    fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn admits(&self, replica: &Replica, message: &Message) -> bool {
        message.epoch >= replica.floors.epoch || self.makes(Mistake::NoFence)
    }

    fn write(&self, state: &mut State, at: usize) {
        let (change, _) = self.writes[state.written];
        state.written += 1;
        // The counters of a partition have gaps, so one number serves all replicas.
        let number = state.written as u64;
        let _planted = self.makes(Mistake::SumWithoutOrigin).then(|| Bug("SumWithoutOrigin").plant());
        state.replicas[at].write(change, number, if self.has_stopped_clocks { 0 } else { number });
    }

    /// The message that replaces a refused one, as in `Requests::send_again`.
    fn retry(&self, state: &State) -> Option<Message> {
        let refused = state.late.as_ref()?;
        let sender =
            Some(&state.replicas[refused.sender?]).filter(|sender| sender.floors.epoch > refused.epoch)?;
        let record = if self.makes(Mistake::RetryKeepsCell) { &refused.record } else { &sender.record };
        let has_write = record.cell().context.descends(&refused.record.cell().context);
        has_write.then(|| Message { record: record.clone(), epoch: sender.floors.epoch, sender: None })
    }

    /// Ends each step of the round that has nothing to wait for.
    fn run_round(&self, state: &mut State) {
        let asked = if self.makes(Mistake::ConfirmByMajority) { REPLICAS - 1 } else { REPLICAS };
        let is_adopted = state.replicas[..asked].iter().all(|replica| replica.floors == state.floors);
        if state.round == Round::Surveying && is_adopted && state.moves < self.rounds {
            state.round = Round::Exchanging(LINKS.map(|(from, to)| from < asked && to < asked));
        }
        let Round::Exchanging(pending) = &mut state.round else { return };
        for (is_pending, (from, to)) in pending.iter_mut().zip(LINKS) {
            let (from, to) = (&state.replicas[from], &state.replicas[to]);
            *is_pending = *is_pending && to.record.lacks(&from.record, &to.floors);
        }
        if !pending.contains(&true) {
            if !self.makes(Mistake::ConfirmBeforeSync) {
                state.replicas[..asked].iter_mut().for_each(Replica::sync);
            }
            state.round = Round::Confirmed;
        }
    }
}

impl Model for Scene {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State {
            replicas: std::array::from_fn(|at| Replica::new(at as u64 + 1, self.fragile == Some(at))),
            floors: Floors::default(),
            round: Round::Surveying,
            written: 0,
            moves: 0,
            has_start: false,
            may_delay: self.has_late_message,
            late: None,
        };
        self.run_round(&mut state);
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let coordinators = self.writes.get(state.written).map_or(&[][..], |(_, coordinators)| coordinators);
        actions.extend(coordinators.iter().copied().map(Action::Write));
        for (from, to) in LINKS {
            let record = &state.replicas[from].record;
            if !record.is_absent() && *record != state.replicas[to].record {
                actions.push(Action::Send { from, to });
            }
        }
        for (at, replica) in state.replicas.iter().enumerate() {
            if state.may_delay && !replica.record.is_absent() {
                actions.push(Action::Delay(at));
            }
            if state
                .late
                .as_ref()
                .is_some_and(|late| self.admits(replica, late) && late.record != replica.record)
            {
                actions.push(Action::Deliver(at));
            }
            if let Some(synced) = &replica.synced {
                actions.extend((*synced != replica.record).then_some(Action::Sync(at)));
                actions.push(Action::LosePower(at));
            }
            actions.extend((replica.floors != state.floors).then_some(Action::Adopt(at)));
            actions.extend(replica.record.is_due(replica.floors.swept).then_some(Action::RemoveTrace(at)));
        }
        actions.extend(self.retry(state).map(|_| Action::Retry));
        actions.extend((state.round == Round::Confirmed).then_some(Action::Advance));
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Write(at) => self.write(&mut state, at),
            // No fence stops this cell: the receiver may have asked for it under its own epoch.
            Action::Send { from, to } => state.replicas[to].merge(&before.replicas[from].record),
            Action::Delay(from) => {
                // An answer has the epoch of the asking replica, which may be ahead of the sender. The latest one passes most fences.
                let (record, epoch) = (before.replicas[from].record.clone(), before.floors.epoch);
                (state.late, state.may_delay) = (Some(Message { record, epoch, sender: Some(from) }), false);
            }
            Action::Deliver(to) => state.replicas[to].merge(&before.late.as_ref()?.record),
            Action::Retry => state.late = self.retry(before),
            Action::Sync(at) => state.replicas[at].sync(),
            Action::LosePower(at) => {
                state.replicas[at].restart(before.floors);
                // The new incarnation changes the layout, which voids the round.
                (state.round, state.has_start) = (Round::Surveying, before.floors.epoch > 0);
                if let Some(late) = &mut state.late {
                    late.sender.take_if(|sender| *sender == at);
                }
            }
            Action::Advance => {
                let stamp = before.replicas.iter().map(Replica::latest).max()?;
                let epoch = before.floors.epoch + 1;
                state.moves += u64::from(!before.has_start);
                state.floors = match std::mem::take(&mut state.has_start) {
                    true => before.floors.fenced(epoch),
                    false => before.floors.advanced(epoch, Floor { stamp, expired_ms: 0 }),
                };
                state.round = Round::Surveying;
            }
            Action::Adopt(at) => state.replicas[at].adopt(before.floors),
            Action::RemoveTrace(at) => state.replicas[at].record = before.replicas[at].record.removed(),
        }
        // States that differ only in a dead message are the same.
        let is_refused = |late: &Message| !state.replicas.iter().any(|replica| self.admits(replica, late));
        state.late.take_if(|late| late.sender.is_none() && is_refused(late));
        self.run_round(&mut state);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_RETURN, |_, state: &State| !state.records().any(Record::has_deleted_value)),
            Property::always(NO_LOSS, |_, state: &State| !state.records().any(Record::has_lost_value)),
            Property::always(EXACT, |_, state: &State| state.records().all(Record::is_exact)),
            Property::sometimes("all replicas have removed the trace", |_, state: &State| {
                state.records().all(Record::is_removed)
            }),
        ]
    }
}
