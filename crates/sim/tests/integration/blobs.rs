//! Runs with blobs: they repeat exactly, and their faults reach the shards.

use std::collections::BTreeSet;

use slipring_sim::internals::Report;

fn kept(seed: u64) -> Report {
    let report = slipring_sim::internals::blobs::run(seed, None);
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    report
}

#[test]
fn seed_with_blobs_gives_the_same_trace_twice() {
    let [first, second] = [(); 2].map(|()| kept(2));
    assert_eq!((first.trace, first.fingerprint), (second.trace, second.fingerprint));
}

#[test]
fn blobs_outlast_their_faults() {
    let counted: BTreeSet<&str> = (0..8).flat_map(|seed| kept(seed).counts).map(|(name, _)| name).collect();
    let faults = [
        "bits flipped in shards",
        "shards removed",
        "blackouts",
        "drains and restores",
        "nodes cut off",
        "disks unmounted",
        "disks made read-only",
        "disks emptied",
    ];
    for name in faults.into_iter().chain([
        "blobs written",
        "blobs of parts written",
        "blobs read",
        "blobs deleted",
        "writes in the audit log",
    ]) {
        assert!(counted.contains(name), "no {name} in {counted:?}");
    }
}

#[test]
fn writer_that_cannot_mend_a_shard_keeps_the_promises() {
    kept(10);
}

#[test]
fn drain_beside_an_absent_node_leaves_no_single_copy() {
    kept(494);
    kept(608);
}

#[test]
fn upload_that_fails_during_a_cut_returns_its_space() {
    kept(250);
}

#[test]
fn swapped_disk_is_filled_and_pinned_blobs_stay() {
    for (seed, drill) in [(8, "disks swapped"), (9, "deleted blobs read")] {
        assert!(kept(seed).counts.into_iter().any(|(name, _)| name == drill), "no {drill}");
    }
}

#[test]
fn disk_that_was_read_only_until_the_end_takes_an_upload() {
    kept(440);
}
