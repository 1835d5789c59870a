//! Pruning under damage, partial backups and wrong clocks.

use proptest::prelude::*;
use slipring_model::{BucketId, BucketPolicy};
use slipring_ring::BucketEntry;

use super::*;
use crate::fuzzing::Silent;
use crate::key::Key;
use crate::layers::Layer;
use crate::manifest::{Content, FORMAT, Manifest, Part, SavedBucket, next_id};
use crate::target::Target;
use crate::verify::read_back;

const DAY_MS: u64 = 86_400_000;

/// Adds a chain with one file. Its epoch is its day.
fn add(archive: &Archive, folder: &str, cluster: &str, day: u64, partial: Option<Vec<u32>>) -> Manifest {
    let id = next_id(day * DAY_MS, &archive.ids_in(folder).expect("listed"));
    let files = archive.files(&id);
    let file = files.write(b"").expect("written");
    let summary = Summary {
        format: FORMAT,
        id: id.clone(),
        chain: id.clone(),
        cluster: cluster.to_owned(),
        started_ms: day * DAY_MS,
        epoch: day,
        key: archive.key.as_ref().map(Key::id),
        partial,
        ..Summary::default()
    };
    let parts =
        vec![Part { layers: vec![Layer { headers: vec![file], cells: Vec::new() }], ..Part::default() }];
    let name = "default".parse().expect("a name");
    let entry = BucketEntry { name, policy: BucketPolicy::durable(), made_with: None };
    let buckets = vec![SavedBucket::new(BucketId(0), &entry, parts)];
    let mut manifest = Manifest { summary, content: Content { buckets, ..Content::default() } };
    manifest.summary.inventory = read_back(files, &manifest, &mut Silent).expect("intact");
    archive.write(folder, &manifest).expect("written");
    manifest
}

fn days_in(archive: &Archive, folder: &str) -> Vec<u64> {
    let day = |id: &String| archive.summary_in(folder, id).expect("read").epoch;
    archive.ids_in(folder).expect("listed").iter().map(day).collect()
}

#[test]
fn one_wrong_clock_removes_no_young_backup() {
    let kept = |days: &[u64], today: u64| {
        let archive = Archive { target: Target::in_memory(), key: None };
        for day in days {
            add(&archive, FINISHED, "a", *day, None);
        }
        let retention =
            Retention { within_ms: Some(7 * DAY_MS), now_ms: today * DAY_MS, ..Retention::default() };
        prune(&archive, &retention, &mut Silent).expect("pruned");
        days_in(&archive, FINISHED)
    };
    assert_eq!(kept(&[80, 95, 100], 100), [95, 100]);
    assert_eq!(kept(&[80, 95, 100], 9_000), [95, 100]);
    assert_eq!(kept(&[80, 95, 9_000], 100), [95, 9_000]);
    assert_eq!(kept(&[80, 95, 0, 100], 100), [95, 0, 100]);
}

#[test]
fn schedule_prunes_its_own_cluster_and_the_logs_before_its_backups() {
    let archive = Archive { target: Target::in_memory(), key: None };
    for day in [1, 2] {
        add(&archive, FINISHED, "lost", day, None);
    }
    for day in [9, 15, 19, 21] {
        add(&archive, SEGMENTS, "own", day, None);
    }
    add(&archive, FINISHED, "own", 10, None);
    let after = Some(add(&archive, FINISHED, "own", 20, None).summary);
    prune(&archive, &Retention { after, ..Retention::default() }, &mut Silent).expect("pruned");
    assert_eq!(days_in(&archive, FINISHED), [1, 2, 20]);
    assert_eq!(days_in(&archive, SEGMENTS), [19, 21]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn newest_intact_backup_of_each_bucket_stays(
        backups in prop::collection::vec((0..2_u8, 0..99_u64, prop::option::of(0..2_u32), 0..4_u8), 1..12),
        is_encrypted: bool,
    ) {
        let mut archive = Archive { target: Target::in_memory(), key: is_encrypted.then(|| Key::new(&[7; 32])) };
        let mut newest = BTreeMap::new();
        for (cluster, day, only, fault) in backups {
            let manifest = add(&archive, FINISHED, &cluster.to_string(), day, only.map(|bucket| vec![bucket]));
            let file = manifest.files().next().expect("one file");
            let path = format!("{}/{}", folder_of(&manifest.summary.chain), file.hash);
            match fault {
                0 => archive.target.delete(&path).expect("deleted"),
                1 => archive.target.put(&path, &vec![0; file.bytes as usize]).expect("written"),
                _ => {
                    for bucket in (0..3).filter(|bucket| only.is_none_or(|only| only == *bucket)) {
                        newest.insert((cluster, bucket), manifest.summary.id.clone());
                    }
                }
            }
        }
        archive.key = None;
        prune(&archive, &Retention::default(), &mut Silent).expect("pruned");
        let left = archive.ids().expect("listed");
        prop_assert!(newest.values().all(|id| left.contains(id)), "{newest:?} {left:?}");
    }
}
