//! A game about replacements of the authority, with the real rules of members, without nodes and time.
//!
//! Members receive layouts late, die at each step, are cut off and return. Some get the report of a wrong authority. Two members
//! that have been connected since the last fault of both must always accept each other. After the last fault, all members must.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use fastrand::Rng;
use slipring_model::{ClusterId, NodeId, Versions};
use slipring_peering::NodeTrust;
use slipring_ring::{Command, Layout, NodeEntry, SealedAuthority, TRUST_LEVEL, Trust, TrustChange};
use slipring_security::{Authority, Credentials, Examined, Secret};

const MEMBERS: usize = 4;
const STEPS: usize = 120;
const SEEDS: u64 = 25;
/// The rounds after the last fault in which all members must find the latest layout.
const ROUNDS: usize = 8;

/// A mistake that the game must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// There is none.
    None,
    /// The leader takes the next step before the members use the last one.
    NoWait,
    /// A member that is refused learns nothing.
    NoLearning,
    /// Of two reports, the one with the higher epoch counts.
    HighestReport,
}

struct Member {
    trust: NodeTrust,
    /// The index of its layout, which is on its disk.
    layout: usize,
    is_up: bool,
    is_cut: bool,
}

struct Game {
    rng: Rng,
    flaw: Flaw,
    now: Duration,
    /// All layouts on which the group has agreed.
    layouts: Vec<Layout>,
    members: Vec<Member>,
    /// Pairs with an open connection.
    linked: BTreeSet<(usize, usize)>,
    /// Pairs that must accept each other again if their connection breaks.
    steady: BTreeSet<(usize, usize)>,
    rotations: usize,
}

fn seal() -> Secret {
    Secret([7; 32])
}

fn sealed(seed: Secret) -> SealedAuthority {
    SealedAuthority { id: Authority::from_seed(&seed).id(), sealed: seal().seal([0; 12], &seed.0) }
}

fn credentials(member: usize) -> Arc<Credentials> {
    Arc::new(Credentials::new(Secret([member as u8; 32]), None))
}

fn examined(by: &Credentials, other: &Credentials, now: Duration) -> Examined {
    by.examine(&other.certificate(now).cert).expect("a certificate of a node")
}

impl Game {
    fn new(seed: u64, flaw: Flaw) -> Self {
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("a clock");
        let versions = Versions { oldest: 3, newest: TRUST_LEVEL };
        let id = |member| examined(&credentials(0), &credentials(member), now).node;
        let entry = |number: usize| NodeEntry { versions, ..slipring_samples::entry(number as u8) };
        let mut layout = Layout::found(ClusterId::default(), 1, (id(0), entry(0)));
        for member in 1..MEMBERS {
            let command = Command::AddNode { node: id(member), entry: entry(member) };
            layout.apply(member as u64, &command).expect("it joins");
        }
        let layouts = vec![layout.trusting(Trust::new(sealed(Secret([100; 32]))))];
        let mut game = Self {
            rng: Rng::with_seed(seed),
            flaw,
            now,
            layouts,
            members: Vec::new(),
            linked: BTreeSet::new(),
            steady: BTreeSet::new(),
            rotations: 0,
        };
        game.members = (0..MEMBERS).map(|member| game.started(member, 0)).collect();
        game
    }

    fn started(&self, member: usize, layout: usize) -> Member {
        let trust = NodeTrust::new(credentials(member), Some(seal()), false);
        trust.follow(&self.layouts[layout]);
        Member { trust, layout, is_up: true, is_cut: false }
    }

    fn can_talk(&self, one: usize, other: usize) -> bool {
        one != other && [one, other].iter().all(|at| self.members[*at].is_up && !self.members[*at].is_cut)
    }

    fn connects(&self, one: usize, other: usize) -> bool {
        let [a, b] = [one, other].map(|at| &*self.members[at].trust.credentials);
        self.can_talk(one, other)
            && examined(a, b, self.now).distrust.is_none()
            && examined(b, a, self.now).distrust.is_none()
    }

    /// A member connects with another one, and receives a layout from it. If they refuse each other, it first asks for the
    /// authority.
    fn meet(&mut self, member: usize, other: usize) {
        if !self.connects(member, other) && self.can_talk(member, other) && self.flaw != Flaw::NoLearning {
            let [a, b] = [member, other].map(|at| &*self.members[at].trust.credentials);
            let may_ask = a.check_guest(&examined(a, b, self.now), None).is_ok()
                && b.check_guest(&examined(b, a, self.now), None).is_ok();
            if may_ask {
                self.report(member, &self.layouts[self.members[other].layout]);
                // The members that were away together with this one must now learn, too.
                self.steady.retain(|pair| pair.0 != member && pair.1 != member);
            }
        }
        let pair = (member.min(other), member.max(other));
        if self.connects(member, other) {
            self.linked.insert(pair);
            self.steady.insert(pair);
        }
        if !self.linked.contains(&pair) {
            return;
        }
        if self.members[other].layout > self.members[member].layout {
            let next = self.members[member].layout + 1;
            self.members[member].layout = next;
            self.members[member].trust.follow(&self.layouts[next]);
        }
    }

    fn report(&self, to: usize, layout: &Layout) {
        match self.flaw {
            Flaw::HighestReport => self.members[to].trust.follow(layout),
            _ => self.members[to].trust.learn(layout),
        }
    }

    /// The leader has the latest layout, and reaches a majority. It takes the next step if all members that it reaches have that
    /// layout, too.
    fn lead(&mut self) {
        let last = self.layouts.len() - 1;
        let Some(leader) = (0..MEMBERS).find(|at| {
            self.members[*at].layout == last && self.members[*at].is_up && !self.members[*at].is_cut
        }) else {
            return;
        };
        let reached: Vec<bool> =
            (0..MEMBERS).map(|other| other == leader || self.connects(leader, other)).collect();
        if reached.iter().filter(|is_reached| **is_reached).count() <= MEMBERS / 2 {
            return;
        }
        let all_follow = (0..MEMBERS).all(|other| !reached[other] || self.members[other].layout == last);
        let trust = self.layouts[last].trust().expect("an authority");
        let step = match trust.next_step() {
            Some(step) if self.flaw == Flaw::NoWait || all_follow => step,
            Some(_) => return,
            None => {
                self.rotations += 1;
                TrustChange::Prepare(sealed(Secret([100 + self.rotations as u8; 32])))
            }
        };
        // The leader does not wait for the other members. They learn the authority later.
        self.steady.retain(|(one, other)| reached[*one] && reached[*other]);
        let mut next = self.layouts[last].clone();
        next.apply(100 + last as u64, &Command::Trust(step)).expect("a step of a replacement");
        self.members[leader].trust.follow(&next);
        self.members[leader].layout = last + 1;
        self.layouts.push(next);
    }

    /// A member claims that the cluster has another authority, in a far later layout without the other members.
    fn lie(&self, to: usize) {
        let founder = (NodeId([9; 32]), slipring_samples::entry(9));
        let mut wrong =
            Layout::found(ClusterId::default(), 1, founder).trusting(Trust::new(sealed(Secret([99; 32]))));
        wrong.skip(1 << 40);
        self.report(to, &wrong);
    }

    fn step(&mut self) {
        let (one, other) = (self.rng.usize(..MEMBERS), self.rng.usize(..MEMBERS));
        match self.rng.u8(..40) {
            0..20 => self.meet(one, other),
            20..29 => self.lead(),
            29 => self.fail(one, |member| member.is_up = false),
            30 => self.fail(one, |member| member.is_cut = true),
            31..35 => self.members[one].is_cut = false,
            // Only a member that others refuse asks for a report.
            35 if self.linked.iter().all(|pair| pair.0 != one && pair.1 != one) => self.lie(one),
            _ if !self.members[one].is_up => self.members[one] = self.started(one, self.members[one].layout),
            _ => {}
        }
    }

    fn fail(&mut self, member: usize, how: impl FnOnce(&mut Member)) {
        how(&mut self.members[member]);
        self.linked.retain(|pair| pair.0 != member && pair.1 != member);
        self.steady.retain(|pair| self.linked.contains(pair));
    }

    fn play(mut self) -> Result<usize, String> {
        for step in 0..STEPS {
            self.step();
            if let Some(pair) = self.steady.iter().find(|(one, other)| !self.connects(*one, *other)) {
                return Err(format!("step {step}: {pair:?} refuse each other"));
            }
        }
        for member in 0..MEMBERS {
            self.members[member].is_cut = false;
            if !self.members[member].is_up {
                self.members[member] = self.started(member, self.members[member].layout);
            }
        }
        for _ in 0..ROUNDS * self.layouts.len() {
            (0..MEMBERS * MEMBERS).for_each(|pair| self.meet(pair / MEMBERS, pair % MEMBERS));
        }
        let pairs = (0..MEMBERS * MEMBERS).map(|pair| (pair / MEMBERS, pair % MEMBERS));
        match pairs.filter(|(one, other)| one != other).find(|(one, other)| !self.connects(*one, *other)) {
            Some(pair) => Err(format!("after the last fault, {pair:?} refuse each other")),
            None => Ok(self.rotations),
        }
    }
}

#[test]
fn members_trust_each_other_through_rotations_and_crashes() {
    let mut rotations = 0;
    for seed in 0..SEEDS {
        rotations +=
            Game::new(seed, Flaw::None).play().unwrap_or_else(|found| panic!("seed {seed}: {found}"));
    }
    assert!(rotations > SEEDS as usize, "each game has some");
}

#[test]
fn flaws_of_a_rotation_are_found() {
    for flaw in [Flaw::NoWait, Flaw::NoLearning, Flaw::HighestReport] {
        assert!((0..SEEDS).any(|seed| Game::new(seed, flaw).play().is_err()), "{flaw:?}");
    }
}
