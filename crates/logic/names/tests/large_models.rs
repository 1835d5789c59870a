//! Federations of up to four clusters have one owner for a name in every state, also while their members change.

#[path = "model/scene.rs"]
mod scene;

use scene::rivals;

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
fn owner_stays_when_a_cluster_leaves() {
    assert_eq!(rivals(&[0, 1, 2], Some(&[0, 1]), [(Some(2), 1), (Some(0), 1)]).search(), None);
}

#[test]
fn owner_stays_when_a_cluster_is_replaced() {
    assert_eq!(rivals(&[0, 1, 2], Some(&[0, 1, 3]), [(Some(2), 1), (Some(3), 1)]).search(), None);
}
