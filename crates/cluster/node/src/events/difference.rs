//! The steps from one state of a listener to another. This module is pure.
//!
//! A state is a set of items, some of which are raised: members that are up, or partitions that this node leads.
//!
//! Invariant: an item is raised only after it was added, and lowered before it is removed. All losses precede all gains.

use std::collections::BTreeMap;

/// Each item, and whether it is raised.
pub(super) type State<K> = BTreeMap<K, bool>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Added,
    Raised,
    Lowered,
    Removed,
}

/// The fewest steps that turn `before` into `after`.
pub(super) fn difference<K: Copy + Ord>(before: &State<K>, after: &State<K>) -> Vec<(Step, K)> {
    let mut steps = Vec::new();
    for (item, was_raised) in before {
        let now = after.get(item);
        if *was_raised && now != Some(&true) {
            steps.push((Step::Lowered, *item));
        }
        if now.is_none() {
            steps.push((Step::Removed, *item));
        }
    }
    for (item, is_raised) in after {
        let earlier = before.get(item);
        if earlier.is_none() {
            steps.push((Step::Added, *item));
        }
        if *is_raised && earlier != Some(&true) {
            steps.push((Step::Raised, *item));
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// A program that keeps two sets, and accepts only steps that change them.
    #[derive(Default)]
    struct Listener {
        present: BTreeSet<u8>,
        raised: BTreeSet<u8>,
    }

    impl Listener {
        fn accepts(&mut self, step: Step, item: u8) -> bool {
            match step {
                Step::Added => self.present.insert(item),
                Step::Raised => self.present.contains(&item) && self.raised.insert(item),
                Step::Lowered => self.raised.remove(&item),
                Step::Removed => !self.raised.contains(&item) && self.present.remove(&item),
            }
        }
    }

    #[test]
    fn listener_of_any_speed_reaches_the_state_in_the_fewest_steps() {
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut listener = Listener::default();
            let mut reported = State::new();
            let mut state = State::new();
            for _ in 0..30 {
                for _ in 0..random.usize(..12) {
                    match random.u8(..3) {
                        0 => state.remove(&random.u8(..8)),
                        _ => state.insert(random.u8(..8), random.bool()),
                    };
                }
                let present: BTreeSet<u8> = state.keys().copied().collect();
                let raised: BTreeSet<u8> = present.iter().copied().filter(|item| state[item]).collect();
                let fewest = (&present ^ &listener.present).len() + (&raised ^ &listener.raised).len();

                let steps = difference(&reported, &state);
                assert_eq!(steps.len(), fewest, "seed {seed}");
                let is_gain = |(step, _): &(Step, u8)| matches!(step, Step::Added | Step::Raised);
                assert!(steps.iter().map(is_gain).is_sorted(), "seed {seed}: {steps:?}");
                for (step, item) in steps {
                    assert!(listener.accepts(step, item), "seed {seed}: {step:?} {item}");
                }
                assert_eq!((&listener.present, &listener.raised), (&present, &raised), "seed {seed}");
                reported.clone_from(&state);
            }
        }
    }
}
