//! An exhaustive model of one name: the real proposers and registers, under every order of their requests.
//!
//! A request may arrive at any later time, or never. A timer may expire at any time, and a proposer may begin with the members of
//! any epoch so far. An answer arrives together with its request: a later one could only make its proposer wait.
//!
//! Limits: the classic rounds of each proposer, and one change of members. Only small scenes deliver refusals and notices. A refusal
//! ends a turn as its timer does, and a notice only makes a cluster answer with the decision.

use std::collections::BTreeSet;

use slipring_model::Bug;
use slipring_names::{
    Effect, Fence, Goal, Input, Member, Members, Outcome, Proposer, Register, Request, Response, Step,
};
use stateright::{Checker, HasDiscoveries, Model, Property};

const ONE_OWNER: &str = "a name has one owner";
const TRUTHFUL: &str = "no outcome denies a decision";

/// The bounds of one search.
#[derive(Clone, Debug)]
pub(crate) struct Scene {
    pub(crate) current: &'static [u32],
    pub(crate) next: Option<&'static [u32]>,
    /// Each goal, and the most classic rounds of its proposer.
    pub(crate) goals: Vec<(Goal<u8>, u8)>,
    /// Whether refusals and notices arrive.
    pub(crate) is_detailed: bool,
    /// Whether the first proposer begins only after the change of members.
    pub(crate) has_latecomer: bool,
    pub(crate) mutant: Option<Bug>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Actor {
    /// Absent before its start and after its end.
    proposer: Option<Proposer<u8>>,
    outcome: Option<Outcome<u8>>,
    turn: u32,
    rounds: u8,
    /// The requests on their way, with their turns.
    asked: Vec<(Member, u32, Request<u8>)>,
    /// Whether a client had heard of the decision before this actor began.
    is_late: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    clusters: Vec<(Fence, Register<u8>)>,
    /// The last one is the sweeper.
    actors: Vec<Actor>,
    /// All epochs so far.
    epochs: Vec<Members>,
    /// The clusters that have listed their names for the sweep, and whether the name was among them.
    listed: (BTreeSet<Member>, bool),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    Start {
        actor: usize,
        epoch: usize,
    },
    Deliver {
        actor: usize,
        request: usize,
    },
    Expire(usize),
    Regroup {
        actor: usize,
        epoch: usize,
    },
    /// The notice of a decision arrives.
    Notify(usize, u8),
    BeginChange,
    List(Member),
    EndChange,
}

fn set(members: &[u32]) -> BTreeSet<Member> {
    members.iter().copied().map(Member).collect()
}

impl State {
    fn decisions(&self) -> impl Iterator<Item = u8> {
        self.actors.iter().filter_map(|actor| match actor.outcome {
            Some(Outcome::Decided(value)) => Some(value),
            _ => None,
        })
    }

    fn owners(&self) -> BTreeSet<u8> {
        let stored = self.clusters.iter().filter_map(|(_, register)| match register {
            Register::Decided(value) => Some(*value),
            Register::Open { .. } => None,
        });
        stored.chain(self.decisions()).collect()
    }
}

impl Scene {
    fn goal(&self, actor: usize) -> (Goal<u8>, u8) {
        self.goals.get(actor).cloned().unwrap_or((Goal::Sweep, 1))
    }

    /// Passes an input to an actor. Returns `None` if that would exceed its rounds.
    fn input(&self, state: &mut State, at: usize, input: Input<u8>) -> Option<()> {
        let (actor, mut effects) = (&mut state.actors[at], Vec::new());
        actor.proposer.iter_mut().for_each(|proposer| proposer.handle(input.clone(), &mut effects));
        let prepares = |effect: &Effect<u8>| {
            matches!(effect, Effect::Ask { request: Request { step: Step::Prepare(_), .. }, .. })
        };
        actor.rounds += u8::from(effects.iter().any(prepares));
        for effect in effects {
            match effect {
                Effect::Ask { to, turn, request } => actor.asked.push((to, turn, request)),
                Effect::Arm(turn, _) => actor.turn = turn,
                Effect::Regroup(_) => {}
                Effect::Settle(outcome) => {
                    let asked = std::mem::take(&mut actor.asked);
                    *actor =
                        Actor { outcome: Some(outcome), asked, is_late: actor.is_late, ..Actor::default() };
                }
            }
        }
        (actor.rounds <= self.goal(at).1).then_some(())
    }

    /// Drops the requests that cannot matter any more, so that equal states look equal.
    fn tidy(&self, state: &mut State) {
        for actor in &mut state.actors {
            actor.asked.retain_mut(|(to, turn, request)| {
                let before = &state.clusters[to.0 as usize];
                let (mut fence, mut register) = before.clone();
                let response = register.answer(&mut fence, request.clone());
                if *turn == actor.turn {
                    // A cluster that refuses a request once will never grant it.
                    return self.is_detailed
                        || matches!(response, Response::Granted(_) | Response::Decided(_));
                }
                *turn = u32::MAX;
                // A promise without its answer only stops other proposers, which may stop anyway.
                (fence, register) != *before && !matches!(request.step, Step::Prepare(_))
            });
        }
    }

    /// Searches all states, or until a promise is broken. Returns that promise with the way there.
    pub(crate) fn search(self) -> Option<String> {
        let checker = self.checker().finish_when(HasDiscoveries::AnyFailures).spawn_dfs().join();
        let broken =
            [ONE_OWNER, TRUTHFUL].into_iter().find_map(|name| Some((name, checker.discovery(name)?)));
        if broken.is_none() {
            checker.assert_properties();
        }
        println!("{:?}: {} states", checker.model(), checker.unique_state_count());
        broken.map(|(name, path)| format!("{name}: {:?}", path.into_actions()))
    }
}

impl Model for Scene {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let last = self.current.iter().chain(self.next.unwrap_or_default()).max().expect("a member");
        vec![State {
            clusters: vec![Default::default(); *last as usize + 1],
            actors: vec![Actor::default(); self.goals.len() + 1],
            epochs: vec![Members::founding(set(self.current))],
            listed: Default::default(),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let (epochs, (listed, has_name)) = (0..state.epochs.len(), &state.listed);
        for (actor, one) in state.actors.iter().enumerate() {
            actions.extend((0..one.asked.len()).map(|request| Action::Deliver { actor, request }));
            match (one.proposer.is_some(), actor == self.goals.len()) {
                _ if one.outcome.is_some() => {}
                (false, _) if actor == 0 && self.has_latecomer => {
                    actions.extend(epochs.clone().skip(2).map(|epoch| Action::Start { actor, epoch }))
                }
                (false, true) => actions.extend(has_name.then_some(Action::Start { actor, epoch: 1 })),
                (false, false) => actions.extend(epochs.clone().map(|epoch| Action::Start { actor, epoch })),
                (true, true) => {}
                (true, false) => {
                    actions.push(Action::Expire(actor));
                    actions.extend(epochs.clone().skip(1).map(|epoch| Action::Regroup { actor, epoch }));
                }
            }
        }
        if let Some(value) = state.decisions().next().filter(|_| self.is_detailed) {
            actions.extend((0..state.clusters.len()).map(|cluster| Action::Notify(cluster, value)));
        }
        match state.epochs.len() {
            1 => actions.extend(self.next.map(|_| Action::BeginChange)),
            2 if 2 * listed.len() <= self.current.len() => {
                actions.extend(set(self.current).difference(listed).copied().map(Action::List));
                actions.push(Action::EndChange);
            }
            2 => actions.push(Action::EndChange),
            _ => {}
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let _planted = self.mutant.map(Bug::plant);
        let mut state = state.clone();
        match action {
            Action::Start { actor, epoch } => {
                let (goal, is_decided) = (self.goal(actor).0, state.decisions().next().is_some());
                state.actors[actor].is_late = is_decided && goal == Goal::Read;
                state.actors[actor].proposer =
                    Some(Proposer::new(actor as u128, goal, state.epochs[epoch].clone()));
                self.input(&mut state, actor, Input::Started)?;
            }
            Action::Deliver { actor, request } => {
                let (from, turn, request) = state.actors[actor].asked.remove(request);
                let (fence, register) = &mut state.clusters[from.0 as usize];
                let response = Some(register.answer(fence, request));
                self.input(&mut state, actor, Input::Answered { from, turn, response })?;
            }
            Action::Expire(actor) => {
                let turn = state.actors[actor].turn;
                self.input(&mut state, actor, Input::Expired(turn))?;
            }
            Action::Regroup { actor, epoch } => {
                let members = state.epochs[epoch].clone();
                self.input(&mut state, actor, Input::Regrouped(members))?;
            }
            Action::Notify(cluster, value) => {
                let (fence, register) = &mut state.clusters[cluster];
                register.answer(fence, Request { epoch: 0, step: Step::Learn(value) });
            }
            Action::BeginChange => state.epochs.push(state.epochs[0].changing_to(set(self.next?))?),
            Action::List(member) => {
                let (fence, register) = &mut state.clusters[member.0 as usize];
                fence.raise(&state.epochs[1]);
                state.listed.0.insert(member);
                state.listed.1 |= register.has_value();
            }
            Action::EndChange => {
                // The name is swept once the sweeper has an outcome that covers each listed vote.
                let is_swept = !state.listed.1 || state.actors.last()?.outcome.is_some();
                let swept = if is_swept { state.listed.0.clone() } else { BTreeSet::new() };
                state.epochs.push(state.epochs[1].after_sweep(&swept)?);
                state.listed = Default::default();
            }
        }
        self.tidy(&mut state);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_OWNER, |_, state: &State| state.owners().len() <= 1),
            Property::always(TRUTHFUL, |scene: &Self, state: &State| {
                state.actors.iter().zip(&scene.goals).all(|(actor, (goal, _))| match (&actor.outcome, goal) {
                    (Some(Outcome::Reserved(_)), Goal::Take { value, .. }) => !state.owners().contains(value),
                    (Some(Outcome::Absent), _) => !actor.is_late && !matches!(goal, Goal::Take { .. }),
                    _ => true,
                })
            }),
            Property::sometimes(
                "all clients learn the owner under the last members",
                |scene: &Self, state: &State| {
                    state.epochs.len() == scene.next.map_or(1, |_| 3)
                        && state.decisions().count() >= scene.goals.len()
                },
            ),
        ]
    }
}

/// Two rivals in these home clusters, each with the given number of classic rounds.
pub(crate) fn rivals(
    current: &'static [u32],
    next: Option<&'static [u32]>,
    both: [(Option<u32>, u8); 2],
) -> Scene {
    let goal = |((home, rounds), value): ((Option<u32>, u8), u8)| {
        (Goal::Take { value, home: home.map(Member) }, rounds)
    };
    Scene {
        current,
        next,
        goals: both.into_iter().zip(1..).map(goal).collect(),
        is_detailed: false,
        has_latecomer: false,
        mutant: None,
    }
}
