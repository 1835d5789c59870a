//! The steps of a split, and the placement of its halves.

use std::collections::{BTreeMap, BTreeSet};

use slipring_model::{ClusterId, NodeId, Versions};

use super::super::tests::{arrive, entry, node};
use super::super::{Amendment, Command, ConversionChange, LabelChange, NodeEntry, Proposal};
use super::*;

const DEFAULT: BucketId = BucketId(0);
const STRONG: BucketId = BucketId(2);
const FIXED: ShardChange = ShardChange::Set { shard_bytes: None, expected_epoch: None };
const AUTO: ShardChange = ShardChange::Set { shard_bytes: Some(1 << 20), expected_epoch: None };

/// A cluster in three zones, and the given number of buckets with one shard and `shards=auto`.
fn cluster(nodes: u8, buckets: u32) -> Layout {
    let member = |byte: u8| NodeEntry {
        versions: Versions { oldest: 13, newest: 14 },
        ..entry(byte, &format!("zone-{}", byte % 3))
    };
    let mut layout = Layout::found(ClusterId::default(), 8, (node(1), member(1)));
    for byte in 2..=nodes {
        layout.apply(byte.into(), &Command::AddNode { node: node(byte), entry: member(byte) }).unwrap();
    }
    arrive(&mut layout, 100);
    for bucket in (STRONG.0..).take(buckets as usize) {
        let create = Command::CreateBucket {
            name: format!("strong-{bucket}").parse().unwrap(),
            policy: BucketPolicy::strong(),
        };
        layout.apply(101, &create).unwrap();
        change(&mut layout, BucketId(bucket), AUTO).unwrap();
    }
    layout
}

/// Also sends the layout through its stored form.
fn change(layout: &mut Layout, bucket: BucketId, change: ShardChange) -> Result<Applied, Refused> {
    let proposal = Proposal::Amendment(Amendment::Shards { bucket, change, author: None });
    let applied = layout.apply_proposal(1_000 + layout.epoch(), &proposal);
    assert_eq!(rmp_serde::from_slice::<Layout>(&rmp_serde::to_vec_named(layout).unwrap()).unwrap(), *layout);
    applied
}

fn targets(layout: &Layout, bucket: BucketId) -> Vec<Vec<NodeId>> {
    let of_shard = |shard| {
        layout.shard_holders(bucket, shard).unwrap().target().iter().map(|replica| replica.node).collect()
    };
    (0..layout.strong_policy(bucket).unwrap().1).map(of_shard).collect()
}

fn split(layout: &mut Layout, bucket: BucketId) {
    let before = targets(layout, bucket);
    change(layout, bucket, ShardChange::Prepare(before.len() as u8)).unwrap();
    change(layout, bucket, ShardChange::Double(layout.epoch())).unwrap();
    let twice: Vec<_> = before.iter().flat_map(|nodes| [nodes.clone(), nodes.clone()]).collect();
    assert_eq!(targets(layout, bucket), twice, "both halves begin on the nodes of their parent");
    assert!(!layout.is_moving());
    change(layout, bucket, ShardChange::Finish(twice.len() as u8)).unwrap();
    arrive(layout, 1_000 + layout.epoch());
}

#[test]
fn late_or_repeated_step_is_refused() {
    let mut layout = cluster(3, 1);
    assert!(change(&mut layout, STRONG, ShardChange::Prepare(2)).is_err());
    change(&mut layout, STRONG, ShardChange::Prepare(1)).unwrap();
    let since = layout.epoch();
    change(&mut layout, STRONG, FIXED).unwrap();
    change(&mut layout, STRONG, AUTO).unwrap();
    change(&mut layout, STRONG, ShardChange::Prepare(1)).unwrap();
    assert!(
        change(&mut layout, STRONG, ShardChange::Double(since)).is_err(),
        "new strays may have appeared in between"
    );
    let double = ShardChange::Double(layout.epoch());
    change(&mut layout, STRONG, double).unwrap();
    assert!(change(&mut layout, STRONG, double).is_err());
    assert!(change(&mut layout, STRONG, ShardChange::Prepare(2)).is_err(), "the parents still run");
    assert_eq!((targets(&layout, STRONG).len(), layout.first_shards(STRONG)), (2, Some(1)));
}

#[test]
fn only_a_strong_bucket_splits_and_not_beyond_the_limit() {
    let mut layout = cluster(3, 1);
    assert!(change(&mut layout, BucketId(1), AUTO).is_err());
    (0..6).for_each(|_| split(&mut layout, STRONG));
    assert!(change(&mut layout, STRONG, ShardChange::Prepare(64)).is_err());
}

#[test]
fn replicas_and_leaders_of_256_shards_spread_over_30_nodes() {
    let mut layout = cluster(30, 4);
    let (mut replicas, mut leaders) = (BTreeMap::<NodeId, usize>::new(), BTreeMap::<NodeId, usize>::new());
    for bucket in (STRONG.0..).take(4).map(BucketId) {
        (0..6).for_each(|_| split(&mut layout, bucket));
        for nodes in targets(&layout, bucket) {
            *leaders.entry(nodes[0]).or_default() += 1;
            nodes.into_iter().for_each(|node| *replicas.entry(node).or_default() += 1);
        }
    }
    for counts in [replicas, leaders] {
        let (most, all) = (counts.values().max().unwrap(), counts.values().sum::<usize>());
        assert!(10 * 30 * most <= 13 * all, "{:?}", counts.values());
    }
}

#[test]
fn nodes_of_a_large_or_hot_shard_get_fewer_others() {
    let mut layout = cluster(6, 1);
    (0..4).for_each(|_| split(&mut layout, STRONG));
    let weigh = |layout: &mut Layout, shard, bytes, load| {
        change(layout, STRONG, ShardChange::Weigh { shard, of: 16, weight: ShardWeight { bytes, load } })
            .unwrap();
        arrive(layout, 1_000 + layout.epoch());
        targets(layout, STRONG)
    };
    let home = targets(&layout, STRONG)[3].clone();
    let placed = weigh(&mut layout, 3, 9, 1);
    assert!(home.iter().all(|node| placed[3].contains(node)), "the large shard is not the one to move");
    for node in &home {
        assert_eq!(placed.iter().filter(|nodes| nodes.contains(node)).count(), 4, "9 + 3 against 12");
    }
    let zones = |nodes: &Vec<NodeId>| {
        nodes.iter().map(|node| &layout.nodes()[node].role.zone).collect::<BTreeSet<_>>().len()
    };
    assert!(placed.iter().all(|nodes| zones(nodes) == 3));
    assert_eq!(weigh(&mut layout, 3, 9, 1), placed, "a good placement stays");
    let placed = weigh(&mut layout, 5, 1, 50);
    assert_eq!(placed.iter().filter(|nodes| nodes[0] == placed[5][0]).count(), 1);
    weigh(&mut layout, 5, 1, 1);
    let placed = weigh(&mut layout, 3, 1, 1);
    assert_eq!(placed.iter().filter(|nodes| nodes.contains(&home[0])).count(), 8);
}

#[test]
fn default_size_splits_only_until_the_shards_reach_the_nodes() {
    let default = ShardChange::Set { shard_bytes: Some(limits::SHARD_BYTES_DEFAULT), expected_epoch: None };
    for (nodes, expected) in [(1, 1), (3, 1), (4, 4), (5, 8), (8, 8)] {
        let mut layout = cluster(nodes, 1);
        assert!(layout.splits_by_size(STRONG), "an owner who names a size gets it");
        change(&mut layout, STRONG, default).unwrap();
        let mut shards = 1;
        while layout.splits_by_size(STRONG) {
            split(&mut layout, STRONG);
            shards *= 2;
        }
        assert_eq!(shards, expected, "{nodes} nodes");
    }
}

/// A cluster of this release with 16 databases, whose `default` is strong and has `shards=auto`.
fn with_databases() -> Layout {
    let founder = NodeEntry { versions: Versions { oldest: 14, newest: GROWTH_LEVEL }, ..entry(1, "zone") };
    let mut layout = Layout::found(ClusterId::default(), 8, (node(1), founder))
        .with_default(&BucketPolicy::strong())
        .and_then(|layout| layout.with_databases(16))
        .unwrap();
    change(&mut layout, DEFAULT, AUTO).unwrap();
    layout
}

fn open(layout: &mut Layout, number: u32) -> BucketId {
    layout.change_labels(1_000 + layout.epoch(), &LabelChange::Open(number)).unwrap();
    layout.bucket_of_database(number).unwrap()
}

/// Begins a conversion, and returns its target.
fn begin_conversion(layout: &mut Layout, source: BucketId, shards: u8) -> BucketId {
    let policy = BucketPolicy::strong().with_shards(shards);
    layout.change_conversion(1_000, &ConversionChange::Begin { source, policy, revision: 0 }).unwrap();
    layout.conversions().running().unwrap().target
}

fn switch(layout: &mut Layout, target: BucketId) {
    layout.change_conversion(1_000, &ConversionChange::Run(target)).unwrap();
    layout.change_conversion(1_000, &ConversionChange::Fence(layout.epoch())).unwrap();
    layout.change_conversion(1_000, &ConversionChange::Switch { fence: layout.epoch(), at_ms: 0 }).unwrap();
}

fn create(layout: &mut Layout, name: &str, policy: BucketPolicy) -> BucketId {
    layout.apply(101, &Command::CreateBucket { name: name.parse().unwrap(), policy }).unwrap();
    layout.bucket_named(name).unwrap().0
}

#[test]
fn new_strong_bucket_grows_unless_it_has_several_shards_or_an_application_relies_on_them() {
    let founder = NodeEntry { versions: Versions { oldest: 14, newest: GROWTH_LEVEL }, ..entry(1, "zone") };
    let found = Layout::found(ClusterId::default(), 8, (node(1), founder));
    let mut layout = found.with_default(&BucketPolicy::strong()).unwrap();
    assert!(layout.splits_with_care(DEFAULT) && !layout.expects_split(DEFAULT));
    let of = |service: &str| BucketPolicy { service: service.into(), ..BucketPolicy::strong() };
    for (name, policy, grows) in [
        ("plain", BucketPolicy::strong(), true),
        ("queues", of("queue"), true),
        ("several", BucketPolicy::strong().with_shards(2), false),
        ("blobs", of("blobs"), false),
        ("quorum", BucketPolicy::durable(), false),
    ] {
        let bucket = create(&mut layout, name, policy);
        assert_eq!(layout.splits_with_care(bucket), grows, "{name}");
    }
    let (blobs, _) = layout.bucket_named("blobs").unwrap();
    assert!(change(&mut layout, blobs, AUTO).is_err());

    let (quorum, _) = layout.bucket_named("quorum").unwrap();
    let converted = begin_conversion(&mut layout, quorum, 1);
    switch(&mut layout, converted);
    assert!(layout.splits_with_care(converted));
}

#[test]
fn fixed_shard_stays_fixed_in_later_databases_and_through_a_conversion() {
    let mut layout = with_databases();
    change(&mut layout, DEFAULT, FIXED).unwrap();
    let database = open(&mut layout, 1);
    let converted = begin_conversion(&mut layout, DEFAULT, 1);
    switch(&mut layout, converted);
    assert_eq!([database, converted].map(|bucket| layout.shard_bytes(bucket)), [None, None]);
}

#[test]
fn bucket_of_a_cluster_that_may_go_back_to_the_previous_release_has_fixed_shards() {
    let mut layout = cluster(3, 0);
    let bucket = create(&mut layout, "plain", BucketPolicy::strong());
    assert_eq!(layout.auto_shards(bucket), None);
}

#[test]
fn databases_and_services_get_a_shard_however_others_have_grown() {
    let mut layout = with_databases();
    for number in 0..16 {
        let bucket = open(&mut layout, number);
        assert_eq!((targets(&layout, bucket).len(), layout.shard_bytes(bucket)), (1, Some(1 << 20)));
        while layout.check_shard_split(bucket).is_ok() {
            split(&mut layout, bucket);
        }
    }
    assert_eq!(targets(&layout, DEFAULT).len(), 64);
    assert_eq!(layout.shards().count(), limits::SHARDS_MAX - SPARE_SHARDS);
}

#[test]
fn bucket_that_has_kept_the_order_of_pipelines_goes_on_keeping_it() {
    let mut layout = with_databases();
    let cancelled = begin_conversion(&mut layout, DEFAULT, 4);
    change(&mut layout, cancelled, FIXED).unwrap();
    layout.change_conversion(1_000, &ConversionChange::Cancel(cancelled)).unwrap();
    assert!(layout.shard_bytes(DEFAULT).is_some(), "the source is as before");

    let four = begin_conversion(&mut layout, DEFAULT, 4);
    change(&mut layout, four, FIXED).unwrap();
    switch(&mut layout, four);
    assert_eq!((layout.shard_bytes(four), layout.orders_across_shards(four)), (None, true));

    let mut source = four;
    for shards in [8, 1, 2] {
        let target = begin_conversion(&mut layout, source, shards);
        switch(&mut layout, target);
        assert_eq!(layout.orders_across_shards(target), shards > 1, "one shard has its order anyway");
        source = target;
    }
}

#[test]
fn bucket_that_begins_with_fixed_shards_orders_only_after_it_has_had_auto() {
    let mut layout = with_databases();
    let create = Command::CreateBucket {
        name: "fixed".parse().unwrap(),
        policy: BucketPolicy::strong().with_shards(8),
    };
    layout.apply(101, &create).unwrap();
    let target = begin_conversion(&mut layout, STRONG, 4);
    switch(&mut layout, target);
    assert!(!layout.orders_across_shards(target));
    change(&mut layout, target, AUTO).unwrap();
    change(&mut layout, target, FIXED).unwrap();
    assert!(layout.orders_across_shards(target));
}

#[test]
fn only_changes_of_keys_or_their_copies_outdate_the_caches_of_clients() {
    let first = with_databases();
    let outdates = |edit: &dyn Fn(&mut Layout)| {
        let mut layout = first.clone();
        edit(&mut layout);
        assert!(layout.epoch() > first.epoch());
        !layout.has_same_copies_as(&first)
    };
    assert!(!outdates(&|layout| _ = open(layout, 1)));
    assert!(!outdates(&|layout| _ = change(layout, DEFAULT, FIXED)));
    assert!(outdates(&|layout| split(layout, DEFAULT)));
    assert!(outdates(&|layout| {
        let target = begin_conversion(layout, DEFAULT, 1);
        switch(layout, target);
    }));
    assert!(outdates(&|layout| {
        let swap = LabelChange::Swap([(0, DEFAULT), (1, open(layout, 1))]);
        for _ in 0..2 {
            layout.change_labels(1_000, &swap).unwrap();
        }
    }));
    assert!(outdates(&|layout| {
        layout
            .apply(101, &Command::AddNode { node: node(2), entry: layout.nodes()[&node(1)].clone() })
            .unwrap();
    }));
}

fn join(layout: &mut Layout, byte: u8) {
    let versions = Versions { oldest: 14, newest: GROWTH_LEVEL };
    let command = Command::AddNode { node: node(byte), entry: NodeEntry { versions, ..entry(byte, "zone") } };
    layout.apply(1_000 + layout.epoch(), &command).unwrap();
    arrive(layout, 1_000 + layout.epoch());
}

#[test]
fn new_nodes_take_partitions_but_leave_a_lone_shard_with_its_leader() {
    let mut layout = with_databases();
    (2..=3).for_each(|byte| join(&mut layout, byte));
    let before = targets(&layout, DEFAULT);
    assert_eq!(before[0][0], node(1));
    for nodes in 4..=9 {
        join(&mut layout, nodes);
        assert_eq!(targets(&layout, DEFAULT), before, "{nodes} nodes");
        let table = &layout.tables[&layout.table_of(DEFAULT).unwrap()];
        let copies = table.iter().filter(|holders| holders.of(node(nodes)).is_some()).count();
        assert!(copies.abs_diff(3 * table.len() / usize::from(nodes)) <= 1, "{copies} on {nodes} nodes");
    }
}

#[test]
fn new_nodes_take_their_share_of_many_unsplit_buckets() {
    let mut layout = with_databases();
    (2..=3).for_each(|byte| join(&mut layout, byte));
    let buckets: Vec<_> = (1..12).map(|number| open(&mut layout, number)).chain([DEFAULT]).collect();
    (4..=6).for_each(|byte| join(&mut layout, byte));
    let holders: Vec<_> = buckets.iter().flat_map(|bucket| targets(&layout, *bucket)).flatten().collect();
    for byte in 1..=6 {
        assert_eq!(holders.iter().filter(|holder| **holder == node(byte)).count(), 6, "node {byte}");
    }
}
