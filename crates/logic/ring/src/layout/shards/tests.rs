//! Shards under the commands of the layout.

use slipring_model::{ClusterId, Versions};

use super::super::tests::{arrive, entry, node};
use super::super::{Change, Changes, Command, NodeChange, NodeEntry, NodeState};
use super::*;

const STRONG: BucketId = BucketId(2);

fn member(byte: u8) -> NodeEntry {
    NodeEntry { versions: Versions { oldest: 11, newest: 12 }, ..entry(byte, "a") }
}

fn create(name: &str, shards: u8) -> Command {
    Command::CreateBucket { name: name.parse().unwrap(), policy: BucketPolicy::strong().with_shards(shards) }
}

/// Five nodes, 64 partitions, and a strong bucket of eight shards.
fn of_five() -> Layout {
    let mut layout = Layout::found(ClusterId::default(), 6, (node(1), member(1)));
    for byte in 2..=5 {
        layout.apply(byte.into(), &Command::AddNode { node: node(byte), entry: member(byte) }).unwrap();
    }
    arrive(&mut layout, 9);
    layout.apply(10, &create("strong", 8)).unwrap();
    layout
}

fn set(layout: &mut Layout, index: u64, byte: u8, state: NodeState) {
    let changes = Changes::from(vec![Change { node: node(byte), change: NodeChange::State(state) }]);
    layout.apply(index, &changes.command(None)).unwrap();
}

fn holders(layout: &Layout) -> Vec<Holders> {
    (0..8).map(|shard| layout.shard_holders(STRONG, shard).unwrap().clone()).collect()
}

#[test]
fn shards_divide_all_positions() {
    for shards in [1, 2, 8, 64] {
        let mut next = Some(0);
        for shard in 0..shards {
            let range = Position::of_shard(shard, shards);
            assert_eq!(Some(range.start().0), next);
            assert_eq!([range.start().shard(shards), range.end().shard(shards)], [shard; 2]);
            next = range.end().0.checked_add(1);
        }
        assert_eq!(next, None);
    }
}

#[test]
fn partitions_have_the_holders_of_their_shard_after_a_split() {
    let mut layout = of_five();
    let before = holders(&layout);
    layout.apply(11, &Command::Split { bits: 7, expected_epoch: None }).unwrap();
    assert_eq!(holders(&layout), before);
    for partition in 0..128 {
        assert_eq!(layout.holders(STRONG, PartitionId(partition)), before.get(usize::from(partition / 16)));
    }
}

#[test]
fn way_back_of_a_home_is_a_move() {
    for reverts in [true, false] {
        let mut layout = of_five();
        set(&mut layout, 11, 5, NodeState::Drained);
        let moving = layout.moving_homes();
        assert!(!moving.is_empty());
        match reverts {
            true => _ = layout.apply(12, &Command::Revert).unwrap(),
            false => set(&mut layout, 12, 5, NodeState::Active),
        }
        assert!(layout.moving_homes().is_superset(&moving));
        arrive(&mut layout, 13);
        assert!(!layout.is_moving());
    }
}

#[test]
fn leaving_node_stays_while_it_may_vote() {
    let mut layout = of_five();
    layout.apply(11, &Command::AddNode { node: node(6), entry: member(6) }).unwrap();
    assert!(holders(&layout).iter().any(|holders| holders.of(node(6)).is_some()));
    set(&mut layout, 12, 6, NodeState::Leaving);
    assert!(!layout.holds_any(node(6)) && layout.nodes().contains_key(&node(6)));
    arrive(&mut layout, 13);
    assert!(!layout.nodes().contains_key(&node(6)));
}

#[test]
fn shards_have_limits() {
    let mut layout = of_five();
    (0..7).for_each(|nth| _ = layout.apply(11, &create(&format!("wide{nth}"), 64)).unwrap());
    let refusal = layout.apply(12, &create("last", 64)).unwrap_err().to_string();
    assert!(refusal.contains("at most 512 shards together, and 456 exist"), "{refusal}");
    let mut small = Layout::found(ClusterId::default(), 2, (node(1), member(1)));
    assert!(small.apply(2, &create("wide", 8)).unwrap_err().to_string().contains("split the partitions"));
    let mut old = Layout::found(ClusterId::default(), 2, (node(1), entry(1, "a")));
    assert!(matches!(old.apply(2, &create("new", 1)), Err(Refused::Level { needed: 12, .. })));
}

#[test]
fn strong_default_survives_its_stored_form() {
    let founded = Layout::found(ClusterId::default(), 4, (node(1), member(1)));
    let layout = founded.with_default(&BucketPolicy::strong().with_shards(2)).unwrap();
    assert_eq!(layout.founders(BucketId(0), 1), [node(1)]);
    let json = serde_json::to_string(&layout).unwrap();
    assert!(json.contains(r#""on_conflict":"latest","engine":"disk","durability":"fsync","ttl_ms":null,"consistency":"strong","shards":2"#));
    assert_eq!(serde_json::from_str::<Layout>(&json).unwrap(), layout);
}
