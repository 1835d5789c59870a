//! The bytes of proposals, and the protocol versions that they need.

use slipring_model::{BucketPolicy, ClusterId, Versions};

use super::super::tests::{entry, node};
use super::super::{GlobalChange, NodeEntry, Seat};
use super::*;

const DEFAULT: BucketId = BucketId(0);
const GLOBAL: BucketId = BucketId(2);

fn entry_at(number: u8, newest: u8) -> NodeEntry {
    NodeEntry { versions: Versions { oldest: 11, newest }, ..entry(number, "a") }
}

fn founded(newest: u8) -> Layout {
    Layout::found(ClusterId([1; 16]), 2, (node(1), entry_at(1, newest)))
}

fn start(incarnation: u64, newest: u8) -> Command {
    let NodeEntry { storage, addresses, versions, .. } = entry_at(1, newest);
    Command::UpdateNode { node: node(1), storage, incarnation, boot: 1, addresses, versions, signature: None }
}

fn creation() -> Command {
    Command::CreateBucket {
        name: "logins".parse().expect("a name"),
        policy: BucketPolicy::durable().global(),
    }
}

fn amend(layout: &mut Layout, amendment: Amendment) -> Result<Applied, Refused> {
    layout.apply_proposal(9, &Proposal::Amendment(amendment))
}

#[test]
fn commands_keep_their_bytes() {
    for command in [Command::Revert, start(7, 12), creation(), Command::Global(GlobalChange::Delete(GLOBAL))]
    {
        let bytes = rmp_serde::to_vec_named(&command).expect("plain data");
        let proposal = Proposal::Command(command);
        assert_eq!(rmp_serde::to_vec_named(&proposal).expect("plain data"), bytes);
        assert_eq!(rmp_serde::from_slice::<Proposal>(&bytes).expect("a proposal"), proposal);
    }
    for amendment in [Amendment::RequireIntents, Amendment::CreateWithIntents(creation())] {
        let proposal = Proposal::Amendment(amendment);
        let bytes = rmp_serde::to_vec_named(&proposal).expect("plain data");
        assert_eq!(rmp_serde::from_slice::<Proposal>(&bytes).expect("a proposal"), proposal);
    }
}

#[test]
fn new_cluster_merges_by_intent_and_refuses_earlier_releases() {
    let mut layout = founded(13);
    assert!(layout.merges_by_intent(DEFAULT));
    let join = Command::AddNode { node: node(2), entry: entry_at(2, 12) };
    assert_eq!(layout.apply(9, &join), Err(Refused::TooOld { floor: 13, newest: 12 }));
}

#[test]
fn upgraded_cluster_cannot_go_back() {
    let mut layout = founded(12);
    assert_eq!(amend(&mut layout, Amendment::RequireIntents), Err(Refused::Level { needed: 13, level: 12 }));
    layout.apply(9, &start(7, 13)).expect("an upgrade");
    assert!(!layout.merges_by_intent(DEFAULT));
    amend(&mut layout, Amendment::RequireIntents).expect("all members support it");
    assert!(layout.merges_by_intent(DEFAULT));
    assert_eq!(layout.apply(9, &start(8, 12)), Err(Refused::TooOld { floor: 13, newest: 12 }));
}

#[test]
fn only_a_new_global_bucket_begins_with_intents() {
    let mut layout = founded(13);
    amend(&mut layout, Amendment::CreateWithIntents(creation())).expect("created");
    assert!(layout.merges_by_intent(GLOBAL));

    let mut layout = founded(13);
    layout.apply(9, &creation()).expect("created");
    amend(&mut layout, Amendment::CreateWithIntents(creation())).expect("it exists");
    assert!(!layout.merges_by_intent(GLOBAL));
}

#[test]
fn cell_level_of_a_global_bucket_rises_only_by_its_own_amendment() {
    let raise = |layout: &Layout, age| Amendment::RaiseCellLevel {
        bucket: GLOBAL,
        level: 14,
        expected_epoch: layout.epoch() - age,
    };
    let mut layout = founded(13);
    amend(&mut layout, Amendment::CreateWithIntents(creation())).expect("created");
    let early = raise(&layout, 0);
    assert_eq!(amend(&mut layout, early), Err(Refused::Level { needed: 14, level: 13 }));

    layout.apply(9, &start(7, 14)).expect("an upgrade");
    amend(&mut layout, Amendment::FinishUpgradeTo14 { ends_hold: false, author: None }).expect("finished");
    assert_eq!([DEFAULT, GLOBAL].map(|bucket| layout.cell_level(bucket)), [14, 13]);
    let (outdated, current) = (raise(&layout, 1), raise(&layout, 0));
    assert!(amend(&mut layout, outdated).is_err());
    amend(&mut layout, current).expect("nothing came between");
    amend(&mut layout, Amendment::UseIntents { bucket: GLOBAL, expected_epoch: 0 }).expect("no change");
    assert_eq!(layout.cell_level(GLOBAL), 14);
}

#[test]
fn new_global_bucket_begins_at_the_level_of_its_federation() {
    for number in [None, Some(7)] {
        let mut layout = founded(14);
        amend(&mut layout, Amendment::CreateAtCellLevel { command: creation(), number, level: 14 })
            .expect("created");
        assert_eq!(layout.cell_level(GLOBAL), 14);
        assert_eq!(layout.bucket_of_database(number.unwrap_or(2)), Some(GLOBAL));
    }
}

#[test]
fn cluster_that_joins_voids_the_check_of_a_global_bucket() {
    let mut layout = founded(13);
    layout.apply(9, &creation()).expect("created");
    let checked = |layout: &Layout| Amendment::UseIntents { bucket: GLOBAL, expected_epoch: layout.epoch() };
    let early = checked(&layout);
    layout.apply(9, &Command::Global(GlobalChange::Seat(Seat { id: 1, last_member: 2 }))).expect("a seat");
    assert!(amend(&mut layout, early).is_err());
    let late = checked(&layout);
    amend(&mut layout, late).expect("nothing came between");
    assert!(layout.merges_by_intent(GLOBAL));
}
