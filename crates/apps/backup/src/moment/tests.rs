//! The labels of each moment, from any snapshots, against the labels that a layout had.

use proptest::prelude::*;
use slipring_model::BucketPolicy;
use slipring_ring::BucketEntry;

use super::*;

fn label(name: u32, number: u32) -> Label {
    Label { name: format!("b{name}").parse().expect("a name"), number }
}

/// The labels after each epoch, and all changes. Epoch `n` begins at the millisecond `10 * n`.
fn life(steps: &[(u32, u32, bool)]) -> (Vec<LabelMap>, Vec<LabelRecord>) {
    let mut states = vec![LabelMap::new()];
    let mut changes = Vec::new();
    for (epoch, &(bucket, number, stays)) in (1..).zip(steps) {
        let mut labels = states.last().expect("the first state").clone();
        let bucket = BucketId(bucket);
        let after = stays.then(|| label(epoch as u32, number));
        let before = match &after {
            Some(after) => labels.insert(bucket, after.clone()),
            None => labels.remove(&bucket),
        };
        changes.push(LabelRecord { epoch, at_ms: 10 * epoch, bucket, before, after });
        states.push(labels);
    }
    (states, changes)
}

fn snapshot(epoch: usize, labels: &LabelMap) -> Snapshot {
    let mut databases = Databases::default();
    for (bucket, label) in labels {
        databases.set_number(*bucket, label.number);
    }
    let names = labels.iter().map(|(bucket, label)| (bucket.0, &label.name));
    Snapshot::new(epoch as u64, 10 * epoch as u64 + 5, names, &databases)
}

fn add(buckets: &mut BucketsAt, epoch: usize, labels: &LabelMap, history: &BucketHistory) {
    buckets.add(snapshot(epoch, labels), 10 * epoch as u64 + 5, history);
}

proptest! {
    #[test]
    fn any_later_snapshot_gives_the_labels_of_a_moment(
        steps in proptest::collection::vec((0..4_u32, 0..9_u32, any::<bool>()), 12),
        snapshots in proptest::collection::vec(0..=12_usize, 0..4),
        at_ms in 0..130_u64,
    ) {
        let (states, changes) = life(&steps);
        let mut buckets = BucketsAt { at_ms, ..BucketsAt::default() };
        for epoch in snapshots.into_iter().chain([steps.len()]) {
            let history = BucketHistory { changes: changes.iter().take(epoch).cloned().collect(), ..BucketHistory::default() };
            add(&mut buckets, epoch, states.get(epoch).expect("a state"), &history);
        }
        buckets.replay();
        prop_assert_eq!(Some(&buckets.labels), states.get(at_ms as usize / 10));
        prop_assert!(buckets.undated_changes().is_empty());
    }

    #[test]
    fn label_is_right_or_reported_if_the_history_begins_late(
        steps in proptest::collection::vec((0..3_u32, 0..9_u32), 9),
        snapshots in proptest::collection::vec(3..=12_usize, 0..4),
        unrecorded in 0..=12_usize,
        at_ms in 35..125_u64,
    ) {
        let steps: Vec<_> =
            [(0, 0), (1, 1), (2, 2)].into_iter().chain(steps).map(|(bucket, number)| (bucket, number, true)).collect();
        let (states, changes) = life(&steps);
        let mut buckets = BucketsAt { at_ms, ..BucketsAt::default() };
        for epoch in snapshots.into_iter().chain([3, steps.len()]) {
            let changes = changes.iter().take(epoch).skip(unrecorded).cloned().collect();
            let history = BucketHistory { changes, ..BucketHistory::default() };
            add(&mut buckets, epoch, states.get(epoch).expect("a state"), &history);
        }
        buckets.replay();
        let undated = buckets.undated_changes();
        for (bucket, right) in states.get(at_ms as usize / 10).expect("a state") {
            let found = buckets.labels.get(bucket).expect("no bucket is deleted");
            prop_assert!(found == right || undated.iter().any(|change| change.earlier == *found));
        }
        prop_assert!(undated.iter().all(|change| change.from_ms < at_ms && at_ms < change.until_ms));
    }
}

#[test]
fn unrecorded_change_is_undated_only_between_its_sightings() {
    let earlier: LabelMap = [(BucketId(1), label(1, 1)), (BucketId(2), label(2, 2))].into();
    // An unrecorded creation or deletion changes no label.
    let later: LabelMap = [(BucketId(1), label(7, 4)), (BucketId(3), label(3, 3))].into();
    let undated = |at_ms| {
        let mut buckets = BucketsAt { at_ms, ..BucketsAt::default() };
        // A segment from 15 to 40, a backup at 25, and the next segment from 55 on.
        buckets.add(snapshot(1, &earlier), 40, &BucketHistory::default());
        add(&mut buckets, 2, &earlier, &BucketHistory::default());
        add(&mut buckets, 5, &later, &BucketHistory::default());
        buckets.replay();
        buckets.undated_changes()
    };
    for at_ms in [15, 30, 40, 55, u64::MAX] {
        assert!(undated(at_ms).is_empty(), "{at_ms}");
    }
    let change = UndatedChange { earlier: label(1, 1), later: label(7, 4), from_ms: 40, until_ms: 55 };
    for at_ms in [41, 54] {
        assert_eq!(undated(at_ms), std::slice::from_ref(&change));
    }
    assert!(change.to_string().ends_with("between 1970-01-01T00:00:00.040Z and 1970-01-01T00:00:00.055Z"));
    assert!(change.concerns(&[]));
    assert_eq!(["b1", "b7", "b2"].map(|name| change.concerns(&[name.to_owned()])), [true, true, false]);
}

#[test]
fn bucket_keeps_its_identity_through_conversions_but_not_backwards() {
    let saved = |id: u32| {
        let entry = BucketEntry { name: label(0, 0).name, policy: BucketPolicy::durable(), made_with: None };
        SavedBucket::new(BucketId(id), &entry, Vec::new())
    };
    let mut buckets = BucketsAt::default();
    let converted = [(BucketId(2), BucketId(9)), (BucketId(5), BucketId(9))].into();
    add(
        &mut buckets,
        0,
        &[(BucketId(5), label(0, 2))].into(),
        &BucketHistory { converted, ..BucketHistory::default() },
    );
    buckets.replay();
    let ids = [2, 5, 9, 3].map(|id| buckets.id_of(&saved(id)));
    assert_eq!(ids, [Some(BucketId(5)), Some(BucketId(5)), None, None]);
}
