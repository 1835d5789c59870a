//! Federations of up to four clusters have one owner for a name in every state, also while their members change.

#[cfg(test)]
#[path = "model/scene.rs"]
mod scene;

use scene::{Scene, rivals};

#[test]
fn rivals_with_two_rounds_agree() {
    assert_eq!(rivals(&[0, 1, 2], None, [(Some(0), 2), (Some(1), 2)]).search(), None);
}

#[test]
fn owner_stays_when_clusters_join() {
    assert_eq!(rivals(&[0], Some(&[0, 1, 2]), [(Some(0), 1), (Some(1), 1)]).search(), None);
    assert_eq!(rivals(&[0, 1], Some(&[0, 1, 2]), [(Some(0), 1), (Some(2), 1)]).search(), None);
}

#[test]
fn owner_stays_when_a_cluster_leaves_or_is_replaced() {
    // Two rivals that are both free in their start and their kind of round have too many states.
    for (next, home) in [(&[0, 1][..], 0), (&[0, 1, 3], 3)] {
        let scene = |both| rivals(&[0, 1, 2], Some(next), both);
        assert_eq!(scene([(Some(home), 1), (Some(2), 0)]).search(), None);
        assert_eq!(Scene { has_latecomer: true, ..scene([(Some(home), 1), (None, 1)]) }.search(), None);
    }
}
