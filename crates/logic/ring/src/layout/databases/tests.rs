//! Numbers and names through each change.

use slipring_model::{BucketPolicy, ClusterId, Versions};

use super::super::tests::{entry, node};
use super::super::{Amendment, Command, NodeEntry, Proposal};
use super::*;

const DEFAULT: BucketId = BucketId(0);
const CACHE: BucketId = BucketId(1);

fn founded(newest: u8) -> Layout {
    let founder = NodeEntry { versions: Versions { oldest: 11, newest }, ..entry(1, "a") };
    Layout::found(ClusterId([1; 16]), 2, (node(1), founder))
}

fn amend(layout: &mut Layout, amendment: Amendment) -> Result<Applied, Refused> {
    let bytes = rmp_serde::to_vec_named(&Proposal::Amendment(amendment)).expect("plain data");
    layout.apply_proposal(9, &rmp_serde::from_slice(&bytes).expect("a proposal"))
}

fn change(layout: &mut Layout, change: LabelChange) -> Result<Applied, Refused> {
    amend(layout, Amendment::Relabel { change, author: None })
}

fn create(layout: &mut Layout, name: &str, number: Option<u32>) -> Result<Applied, Refused> {
    let command =
        Command::CreateBucket { name: name.parse().expect("a name"), policy: BucketPolicy::durable() };
    match number {
        Some(number) => amend(layout, Amendment::CreateNumbered { command, number, uses_intents: false }),
        None => layout.apply(9, &command),
    }
}

fn delete(layout: &mut Layout, name: &str) -> Result<Applied, Refused> {
    layout.apply(9, &Command::DeleteBucket { name: name.parse().expect("a name") })
}

fn labels(bucket: BucketId, name: &str, number: u32) -> Labels {
    Labels { bucket, name: name.parse().ok(), number: Some(number) }
}

fn table(layout: &Layout) -> String {
    let rows = layout
        .buckets
        .iter()
        .map(|(id, entry)| format!("{}={}", entry.name, layout.databases.number_of(*id)));
    rows.collect::<Vec<_>>().join(" ")
}

#[test]
fn table_stays_empty_beside_an_earlier_release() {
    let mut layout = founded(12);
    create(&mut layout, "a", None).expect("created");
    assert_eq!(create(&mut layout, "b", Some(7)), Err(Refused::Level { needed: 13, level: 12 }));
    assert_eq!(table(&layout), "default=0 cache=1 a=2");
    assert!(layout.databases.is_empty());
}

#[test]
fn only_a_choice_reuses_a_number() {
    let mut layout = founded(13);
    for _ in 0..2 {
        create(&mut layout, "a", Some(3)).expect("created");
    }
    for (name, number) in [("a", 4), ("b", 3), ("b", 0), ("b", u32::MAX)] {
        assert!(create(&mut layout, name, Some(number)).is_err(), "{name} {number}");
    }
    delete(&mut layout, "a").expect("deleted");
    create(&mut layout, "b", None).expect("created");
    create(&mut layout, "c", Some(3)).expect("created");
    assert_eq!(table(&layout), "default=0 cache=1 b=4 c=3");
}

#[test]
fn reserved_database_gets_one_bucket_like_default() {
    let layout = founded(13).with_default(&BucketPolicy::strong()).expect("possible");
    let mut layout = layout.with_databases(16).expect("possible");
    create(&mut layout, "db2", None).expect("created");
    for number in [1, 2, 1] {
        change(&mut layout, LabelChange::Open(number)).expect("opened");
    }
    assert!(change(&mut layout, LabelChange::Open(30)).is_err());
    create(&mut layout, "locks", None).expect("created");
    assert_eq!(table(&layout), "default=0 cache=16 db2=17 db1=1 db2-2=2 locks=18");
    assert!(layout.bucket_named("db1").expect("it exists").1.policy.is_strong());
}

#[test]
fn concurrent_swaps_all_count() {
    let mut layout = founded(13);
    let swap = LabelChange::Swap([(0, DEFAULT), (1, CACHE)]);
    change(&mut layout, swap.clone()).expect("swapped");
    assert_eq!(table(&layout), "default=1 cache=0");
    assert!(delete(&mut layout, "default").is_err() && delete(&mut layout, "cache").is_err());
    change(&mut layout, swap).expect("swapped");
    assert_eq!(table(&layout), "default=0 cache=1");
    assert!(layout.databases.is_renumbered_since(DEFAULT, 1));
    assert!(change(&mut layout, LabelChange::Swap([(0, DEFAULT), (2, CACHE)])).is_err());
}

#[test]
fn one_change_moves_a_name_and_a_number() {
    let mut layout = founded(13);
    for half in [
        labels(DEFAULT, "old", 0),
        labels(DEFAULT, "default", 9),
        labels(CACHE, "default", 1),
        labels(CACHE, "cache", 0),
    ] {
        assert!(change(&mut layout, LabelChange::Set(vec![half])).is_err());
    }
    change(&mut layout, LabelChange::Set(vec![labels(CACHE, "default", 0), labels(DEFAULT, "old", 9)]))
        .expect("moved");
    delete(&mut layout, "old").expect("deleted");
    assert_eq!(table(&layout), "default=0");
}
