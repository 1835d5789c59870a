//! Placement by services, and their versions.

use slipring_model::BucketName;

use super::super::tests::{arrive, change, entry, founded, node, of_four};
use super::super::{Command, NodeChange};
use super::*;

fn seats(version: u32, min_version: u32) -> ServiceList {
    let mut list = plain();
    list.insert("seats".to_owned(), ServiceVersions { version, min_version });
    list
}

fn plain() -> ServiceList {
    ServiceList::from([("kv".to_owned(), ServiceVersions::default())])
}

fn create_hall(layout: &mut Layout, index: u64, replicas: u8) -> BucketId {
    let name: BucketName = "hall".parse().expect("the name is valid");
    let policy = BucketPolicy { service: "seats".to_owned(), replicas, ..BucketPolicy::durable() };
    let Ok(Applied::Bucket(id)) = layout.apply(index, &Command::CreateBucket { name, policy }) else {
        panic!("the bucket is created")
    };
    id
}

#[test]
fn every_partition_has_a_member_with_its_service_and_all_its_copies_and_zones() {
    let mut confined = 0;
    for seed in 0..40_u64 {
        let mut state = seed;
        let mut draw = |count: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            ((state >> 33) % count) as u8
        };
        let mut layout = Layout::found(slipring_model::ClusterId([1; 16]), 3, (node(1), entry(1, "a")));
        let copies = 1 + draw(3);
        let hall = create_hall(&mut layout, 2, copies);
        for index in 10..50 {
            let number = 1 + draw(7);
            let zone = ["a", "b", "c"].get(usize::from(draw(3))).expect("three zones");
            // Some steps name no member, or would drain the last one.
            let _is_refused = match draw(6) {
                0 | 1 => {
                    layout.apply(index, &Command::AddNode { node: node(number), entry: entry(number, zone) })
                }
                2 => layout.list_services(index, node(number), 1, &seats(0, 0)),
                3 | 4 => layout.list_services(index, node(number), 1, &plain()),
                _ => layout.apply(index, &change(number, NodeChange::State(NodeState::Drained))),
            }
            .is_err();
            if draw(2) == 0 {
                arrive(&mut layout, index);
            }
            let holding: BTreeMap<NodeId, &str> = layout.holding().collect();
            let zones = holding.values().collect::<BTreeSet<_>>().len();
            let is_served = holding.keys().any(|node| layout.runs(*node, "seats"));
            assert_eq!(layout.unserved_buckets().next().is_none(), is_served);
            for partition in (0..layout.partition_count()).map(PartitionId) {
                let target = layout.holders(hall, partition).expect("it has holders").target();
                assert_eq!(
                    target.iter().any(|replica| layout.runs(replica.node, "seats")),
                    is_served,
                    "seed {seed}"
                );
                assert_eq!(target.len(), holding.len().min(copies.into()), "seed {seed}");
                let spread: BTreeSet<_> = target.iter().map(|replica| holding.get(&replica.node)).collect();
                assert_eq!(spread.len(), zones.min(copies.into()), "seed {seed}");
            }
            assert!(layout.buckets.get(&BucketId(0)).is_some_and(|entry| entry.made_with.is_none()));
        }
        confined += usize::from(layout.buckets.get(&hall).is_some_and(|entry| entry.made_with.is_some()));
    }
    assert!(confined > 20, "{confined}");
}

#[test]
fn new_bucket_begins_on_the_members_with_its_service() {
    let mut layout = of_four();
    for (number, list) in [(1, plain()), (2, seats(0, 0)), (3, plain()), (4, plain())] {
        layout.list_services(50 + u64::from(number), node(number), 1, &list).expect("it is a member");
    }
    let hall = create_hall(&mut layout, 60, 1);
    assert!(!layout.is_moving());
    assert!(
        (0..256)
            .flat_map(|partition| layout.replicas(hall, PartitionId(partition)))
            .all(|replica| replica.node == node(2))
    );
}

#[test]
fn bucket_with_one_serving_replica_is_named() {
    let mut layout = of_four();
    for (number, list) in [(1, plain()), (2, seats(0, 0)), (3, plain()), (4, plain())] {
        layout.list_services(50 + u64::from(number), node(number), 1, &list).expect("it is a member");
    }
    create_hall(&mut layout, 60, 3);
    let serving = |down: u8| -> Vec<(String, usize)> {
        let buckets = layout.partly_served_buckets(|member| member != node(down));
        buckets.map(|(entry, serving)| (entry.name.to_string(), serving)).collect()
    };
    assert_eq!(serving(1), [("hall".to_owned(), 1)]);
    assert_eq!(serving(2), [("hall".to_owned(), 0)]);
}

#[test]
fn version_is_the_lowest_of_the_members_and_does_not_fall_at_a_join() {
    let mut layout = of_four();
    let list = |layout: &mut Layout, number: u8, list: ServiceList| {
        layout.list_services(50, node(number), 1, &list).map(|_| layout.service_version("seats"))
    };
    assert_eq!(list(&mut layout, 1, seats(2, 0)), Ok(0), "the others may have any version");
    assert_eq!(list(&mut layout, 2, seats(1, 0)), Ok(0));
    assert_eq!(list(&mut layout, 3, plain()), Ok(0));
    assert_eq!(list(&mut layout, 4, seats(2, 0)), Ok(1));
    assert_eq!(list(&mut layout, 2, seats(2, 0)), Ok(2));
    layout.apply(60, &Command::AddNode { node: node(5), entry: entry(5, "a") }).expect("it joins");
    assert_eq!(layout.service_version("seats"), 2);
    assert_eq!(list(&mut layout, 2, seats(1, 0)), Ok(1), "a rollback");
    layout.list_services(70, node(2), 0, &seats(2, 0)).expect("it is ignored");
    assert_eq!(layout.service_version("seats"), 1);
}

#[test]
fn rollback_ends_once_all_members_may_store_what_the_old_version_cannot_read() {
    let mut layout = founded();
    layout.apply(2, &Command::AddNode { node: node(2), entry: entry(2, "a") }).expect("it joins");
    layout.list_services(3, node(1), 1, &seats(2, 2)).expect("it is a member");
    layout.list_services(4, node(2), 1, &seats(1, 0)).expect("not all have version 2 yet");
    layout.list_services(5, node(2), 1, &seats(2, 2)).expect("an upgrade");
    assert!(layout.list_services(6, node(2), 1, &seats(1, 0)).is_err());
    assert!(layout.check_services(&seats(1, 0)).is_err_and(|reason| reason.contains("version 2 or later")));
    assert_eq!(layout.check_services(&plain()), Ok(()));
}
