//! Single attempts on three clusters: their round trips, and their outcomes if clusters are away.

use std::collections::BTreeMap;

use super::*;
use crate::register::{Fence, Register};

/// Three clusters that answer at once, unless they are away.
#[derive(Default)]
struct Clusters {
    registers: BTreeMap<Member, (Fence, Register<char>)>,
    away: BTreeSet<Member>,
    attempts: u128,
}

/// The end of an attempt.
#[derive(Debug, PartialEq)]
enum End {
    /// With the number of turns that have left the cluster 0.
    Settled(Outcome<char>, usize),
    Late {
        may_have_effect: bool,
    },
}

fn take(value: char, home: u32) -> Goal<char> {
    Goal::Take { value, home: Some(Member(home)) }
}

impl Clusters {
    /// Runs a proposer until it settles, backs off, or has sent the given number of requests.
    fn run(&mut self, goal: Goal<char>, mut requests: usize) -> End {
        self.attempts += 1;
        let mut proposer =
            Proposer::new(self.attempts, goal, Members::founding([0, 1, 2].map(Member).into()));
        let (mut effects, mut far_turns) = (Vec::new(), BTreeSet::new());
        proposer.handle(Input::Started, &mut effects);
        while !effects.is_empty() {
            match effects.remove(0) {
                Effect::Ask { to, turn, request } if requests > 0 => {
                    requests -= 1;
                    far_turns.extend((to != Member(0)).then_some(turn));
                    let (fence, register) = self.registers.entry(to).or_default();
                    let response = (!self.away.contains(&to)).then(|| register.answer(fence, request));
                    proposer.handle(Input::Answered { from: to, turn, response }, &mut effects);
                }
                Effect::Settle(outcome) => return End::Settled(outcome, far_turns.len()),
                _ => {}
            }
        }
        End::Late { may_have_effect: proposer.may_have_effect() }
    }

    fn finish(&mut self, goal: Goal<char>) -> End {
        self.run(goal, usize::MAX)
    }
}

#[test]
fn free_name_takes_one_round_trip() {
    let mut clusters = Clusters::default();
    assert_eq!(clusters.finish(Goal::Read), End::Settled(Outcome::Absent, 1));
    assert_eq!(clusters.finish(take('a', 0)), End::Settled(Outcome::Decided('a'), 1));
}

#[test]
fn name_needs_only_a_majority() {
    let mut clusters = Clusters { away: [Member(2)].into(), ..Clusters::default() };
    assert_eq!(
        clusters.finish(Goal::Take { value: 'a', home: None }),
        End::Settled(Outcome::Decided('a'), 2)
    );
    clusters.away = [Member(0)].into();
    assert!(matches!(clusters.finish(take('b', 2)), End::Settled(Outcome::Decided('a'), _)));
}

#[test]
fn minority_tells_a_refusal_from_an_unknown_outcome() {
    let mut clusters = Clusters { away: [1, 2].map(Member).into(), ..Clusters::default() };
    assert_eq!(clusters.finish(take('a', 0)), End::Late { may_have_effect: true });
    assert_eq!(clusters.finish(Goal::Take { value: 'b', home: None }), End::Late { may_have_effect: false });
}

#[test]
fn vote_at_home_refuses_a_rival_without_a_round_trip() {
    let mut clusters = Clusters::default();
    clusters.run(take('a', 0), 1);
    assert_eq!(clusters.finish(take('b', 0)), End::Settled(Outcome::Reserved('a'), 0));
    assert_eq!(clusters.finish(take('a', 0)), End::Settled(Outcome::Decided('a'), 1));
}

#[test]
fn name_of_a_dead_proposer_is_not_stuck() {
    for (requests, away) in (0..12).flat_map(|requests| (0..3).map(move |away| (requests, away))) {
        let mut clusters = Clusters::default();
        clusters.run(take('b', 2), 1);
        let first = clusters.run(take('a', 0), requests);
        clusters.away = [Member(away)].into();
        let End::Settled(Outcome::Decided(owner), _) = clusters.finish(Goal::Take { value: 'c', home: None })
        else {
            panic!("no owner after {requests} requests without cluster {away}");
        };
        assert!(
            matches!(first, End::Late { .. })
                || matches!(first, End::Settled(Outcome::Decided(value), _) if value == owner)
        );
    }
}
