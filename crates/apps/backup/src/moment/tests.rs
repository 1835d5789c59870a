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

fn add(buckets: &mut BucketsAt, epoch: usize, labels: &LabelMap, history: &BucketHistory) {
    let mut databases = Databases::default();
    for (bucket, label) in labels {
        databases.set_number(*bucket, label.number);
    }
    let names = labels.iter().map(|(bucket, label)| (bucket.0, &label.name));
    buckets.add(Snapshot { epoch: epoch as u64, at_ms: 10 * epoch as u64 + 5 }, names, &databases, history);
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
    }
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
    let ids = [2, 5, 9, 3].map(|id| buckets.id_of(&saved(id)));
    assert_eq!(ids, [Some(BucketId(5)), Some(BucketId(5)), None, None]);
}
