//! Tests that a view finds the replicas of each key as the layout lists them.

use slipring_model::{BucketId, Position};
use slipring_replication::{QuorumSet, Quorums};
use slipring_ring::Command;
use slipring_samples::{create_bucket, node, place, settled, view_of};

#[test]
fn keys_are_found_where_the_layout_says() {
    let mut layout = settled(4);
    create_bucket(&mut layout, "two");
    create_bucket(&mut layout, "three");
    layout
        .apply(700, &Command::DeleteBucket { name: "two".parse().expect("a name") })
        .expect("the bucket is deleted");
    let view = view_of(&layout, 1);
    assert_eq!(view.epoch(), layout.epoch());
    assert_eq!(view.buckets().map(|found| found.bucket.id.0).collect::<Vec<_>>(), [0, 1, 3]);
    assert!(view.bucket(BucketId(2)).is_none() && view.place(BucketId(4), Position(0)).is_none());
    for (bucket, position) in [(0, Position(0)), (1, Position(u64::MAX)), (3, Position(u64::MAX))] {
        let (found, place) = view.place(BucketId(bucket), position).expect("the bucket exists");
        let holders =
            layout.holders(BucketId(bucket), position.partition(1)).expect("the partition has replicas");
        assert_eq!((found.bucket.id, place.since), (BucketId(bucket), holders.since));
        assert!(place.replicas.iter().eq(holders.replicas.iter().map(|replica| &replica.node)));
        assert_eq!(place.mine, holders.of(node(1)).map(|replica| replica.assignment));
    }
}

#[test]
fn moving_partition_needs_a_quorum_of_each_set() {
    let place = place(&[1, 2, 3], Some(&[3, 4]));
    let joint = |old, next| {
        let set =
            |bytes: &[u8], needed| QuorumSet { members: bytes.iter().map(|b| node(*b)).collect(), needed };
        Quorums::joint(set(&[1, 2, 3], old), set(&[3, 4], next))
    };
    assert_eq!((place.read_quorums(None), place.write_quorums(None)), (joint(1, 1), joint(3, 2)));
    for (wish, old, next) in [(0, 1, 1), (1, 1, 1), (2, 2, 2), (3, 3, 3), (9, 9, 9)] {
        assert_eq!(place.read_quorums(Some(wish)), joint(old, next));
        assert_eq!(place.write_quorums(Some(wish)), joint(old, next));
    }
    assert!(!place.write_quorums(Some(3)).is_met(|_| true), "two members never acknowledge three times");
}

#[test]
fn members_are_listed_once_and_only_current_ones_hold_all_data() {
    let place = place(&[1, 2, 3], Some(&[3, 4]));
    assert_eq!(place.members().collect::<Vec<_>>(), [1, 2, 3, 4].map(node));
    assert_eq!(place.others(node(2)).collect::<Vec<_>>(), [1, 3, 4].map(node));
    assert_eq!([1, 3, 4].map(|byte| place.is_held_by(node(byte))), [true, true, false]);
}

#[test]
fn single_replica_is_alone_unless_its_partition_moves() {
    assert_eq!(place(&[1], None).alone(), Some(9));
    assert_eq!(place(&[1], Some(&[1, 2])).alone(), None);
    assert_eq!(place(&[1, 2], None).alone(), None);
}

#[test]
fn earlier_read_stays_valid_while_the_copy_is_the_same() {
    let mut place = place(&[1, 2, 3], None);
    assert_eq!([4, 5, 6].map(|epoch| place.still_counts(epoch)), [false, true, true]);
    place.mine = None;
    assert!(!place.still_counts(6), "this node has no copy any more");
}

#[test]
fn requests_refused_by_an_ending_view_wait_for_the_next_one() {
    let view = view_of(&settled(2), 1);
    assert_eq!(view.epoch_to_wait_for(), view.epoch());
    view.end();
    assert_eq!(view.epoch_to_wait_for(), view.epoch() + 1);
}
