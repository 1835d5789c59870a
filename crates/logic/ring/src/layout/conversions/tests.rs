//! The rules of a conversion in the layout.

use slipring_model::{ClusterId, Versions};

use super::super::tests::{entry, node};
use super::super::{Amendment, Command, NodeEntry, Proposal};
use super::*;

const DEFAULT: BucketId = BucketId(0);
const TARGET: BucketId = BucketId(2);

fn member(number: u8) -> NodeEntry {
    NodeEntry { versions: Versions { oldest: 11, newest: 13 }, ..entry(number, "a") }
}

fn apply(layout: &mut Layout, change: ConversionChange) -> Result<u64, Refused> {
    let proposal = Proposal::Amendment(Amendment::Convert { change, author: None });
    layout.apply_proposal(9, &proposal).map(|_| layout.epoch())
}

fn begin(source: BucketId, policy: BucketPolicy) -> ConversionChange {
    ConversionChange::Begin { source, policy, revision: 7 }
}

/// A layout in which `default` has a fence, and that fence.
fn fenced() -> (Layout, u64) {
    let mut layout = Layout::found(ClusterId([1; 16]), 2, (node(1), member(1)));
    let attempt = apply(&mut layout, begin(DEFAULT, BucketPolicy::strong())).expect("begun");
    let fence = apply(&mut layout, ConversionChange::Fence(attempt)).expect("fenced");
    (layout, fence)
}

#[test]
fn labels_and_old_ids_follow_each_conversion() {
    let (mut layout, fence) = fenced();
    assert_eq!(layout.visible_buckets().count(), 2);
    assert_eq!(layout.bucket_named("converting-2"), None);
    assert_eq!([2, u32::MAX].map(|number| layout.bucket_of_database(number)), [None; 2]);
    apply(&mut layout, ConversionChange::Switch { fence, at_ms: 0 }).expect("switched");
    let attempt = apply(&mut layout, begin(TARGET, BucketPolicy::durable())).expect("begun");
    let fence = apply(&mut layout, ConversionChange::Fence(attempt)).expect("fenced");
    apply(&mut layout, ConversionChange::Switch { fence, at_ms: 0 }).expect("switched");
    let (last, _) = layout.bucket_named("default").expect("it keeps its name");
    assert_eq!(layout.bucket_of_database(0), Some(last));
    assert_eq!([DEFAULT, TARGET].map(|old| layout.conversions().current_id(old)), [last; 2]);
    assert_eq!(layout.conversions().revision_floor(last), 7 + 2 * REVISION_GAP);
}

#[test]
fn late_switch_is_refused() {
    let (layout, fence) = fenced();
    let Conversion { run, attempt, .. } = *layout.conversions().running().expect("it runs");
    for change in [
        ConversionChange::Lift(attempt),
        ConversionChange::Retry(run),
        ConversionChange::Run(TARGET),
        ConversionChange::Cancel(TARGET),
    ] {
        let mut layout = layout.clone();
        apply(&mut layout, change).expect("applied");
        assert!(apply(&mut layout, ConversionChange::Switch { fence, at_ms: 0 }).is_err());
    }
    let NodeEntry { storage, addresses, versions, .. } = member(1);
    let restart = Command::UpdateNode {
        node: node(1),
        storage,
        incarnation: 9,
        boot: 77,
        addresses,
        versions,
        signature: None,
    };
    for command in [restart, Command::AddNode { node: node(2), entry: member(2) }] {
        let mut layout = layout.clone();
        layout.apply(10, &command).expect("applied");
        assert!(apply(&mut layout, ConversionChange::Switch { fence, at_ms: 0 }).is_err());
    }
}

#[test]
fn running_conversion_excludes_other_uses_of_its_buckets() {
    let (mut layout, fence) = fenced();
    assert_eq!(apply(&mut layout, begin(DEFAULT, BucketPolicy::strong())), Ok(fence));
    assert!(apply(&mut layout, begin(DEFAULT, BucketPolicy::cache())).is_err());
    assert!(apply(&mut layout, begin(BucketId(1), BucketPolicy::strong())).is_err());
    let name = || "converting-2".parse().expect("a name");
    assert!(layout.check(&Command::DeleteBucket { name: name() }).is_err());
    assert!(layout.check(&Command::CreateBucket { name: name(), policy: BucketPolicy::strong() }).is_err());
    apply(&mut layout, ConversionChange::Cancel(TARGET)).expect("cancelled");
    assert!(layout.was_deleted(TARGET) && layout.databases().is_empty());
}
