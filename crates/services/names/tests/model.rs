//! Small federations have one owner for a name in every state, and each mutant gives them two.

#[cfg(test)]
#[path = "model/scene.rs"]
mod scene;

use scene::{Scene, rivals};
use slipring_model::Bug;
use slipring_names::Goal;

/// Each rival has its home in one of the first two clusters, and one classic round.
const NEIGHBOURS: [(Option<u32>, u8); 2] = [(Some(0), 1), (Some(1), 1)];

#[test]
fn rivals_agree_on_one_owner() {
    for members in [&[0, 1][..], &[0, 1, 2]] {
        assert_eq!(Scene { is_detailed: true, ..rivals(members, None, NEIGHBOURS) }.search(), None);
    }
}

#[test]
fn reader_sees_each_decision_that_a_client_has_heard() {
    for (members, next) in [(&[0, 1, 2][..], None), (&[0], Some(&[1][..]))] {
        let mut scene = Scene { is_detailed: true, ..rivals(members, next, NEIGHBOURS) };
        scene.goals[1] = (Goal::Read, 1);
        assert_eq!(scene.search(), None);
    }
}

#[test]
fn owner_stays_when_a_second_cluster_joins() {
    assert_eq!(Scene { is_detailed: true, ..rivals(&[0], Some(&[0, 1]), NEIGHBOURS) }.search(), None);
}

#[test]
fn mutant_gives_a_name_two_owners() {
    let growing = || rivals(&[0], Some(&[0, 1, 2]), NEIGHBOURS);
    let replacing = rivals(&[0, 1, 2], Some(&[0, 2, 3]), [(None, 1), (None, 2)]);
    let scenes = [
        (Bug("FastMajority"), rivals(&[0, 1, 2], None, NEIGHBOURS)),
        (Bug("FastWhileJoint"), growing()),
        (Bug("FastVoteByEpoch"), growing()),
        (Bug("BallotWithoutEpoch"), Scene { has_latecomer: true, ..replacing }),
        (Bug("NoSweep"), growing()),
        (Bug("SweepWithoutFence"), growing()),
    ];
    for (mutant, scene) in scenes {
        let found = Scene { mutant: Some(mutant), ..scene }.search();
        assert!(
            found.as_ref().is_some_and(|way| way.starts_with("a name has one owner")),
            "{mutant:?}: {found:?}"
        );
    }
}
