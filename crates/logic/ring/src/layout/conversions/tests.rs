//! The rules of a conversion in the layout.

use slipring_model::{ClusterId, Versions};

use super::super::tests::{entry, node};
use super::super::{Amendment, Command, FenceChange, NodeEntry, Proposal, Switch};
use super::*;

const DEFAULT: BucketId = BucketId(0);
const TARGET: BucketId = BucketId(2);
const FENCE: u64 = 77;

fn member(number: u8) -> NodeEntry {
    NodeEntry { versions: Versions { oldest: 11, newest: CONVERSION_LEVEL }, ..entry(number, "a") }
}

fn apply(layout: &mut Layout, change: ConversionChange) -> Result<u64, Refused> {
    let proposal = Proposal::Amendment(Amendment::Convert { change, author: None });
    layout.apply_proposal(9, &proposal).map(|_| layout.epoch())
}

fn begin(source: BucketId, policy: BucketPolicy) -> ConversionChange {
    ConversionChange::Begin { source, policy, revision: 7 }
}

fn change_fence(layout: &mut Layout, change: FenceChange) -> Result<u64, Refused> {
    let proposal = Proposal::Amendment(Amendment::Fence { change, author: None });
    layout.apply_proposal(9, &proposal).map(|_| layout.epoch())
}

/// Raises and seals the fence of the running conversion. Returns its commit.
fn seal(layout: &mut Layout, id: u64) -> FenceChange {
    let source = layout.conversions().running().expect("it runs").source;
    change_fence(layout, FenceChange::Raise(id, [source].into())).expect("raised");
    change_fence(layout, FenceChange::Seal(id)).expect("sealed");
    let Conversion { attempt, fences, .. } = *layout.conversions().running().expect("it runs");
    FenceChange::Commit { id, switch: Switch::Conversion { attempt, fences }, at_ms: 0 }
}

fn converting() -> Layout {
    let mut layout = Layout::found(ClusterId([1; 16]), 2, (node(1), member(1)));
    apply(&mut layout, begin(DEFAULT, BucketPolicy::strong())).expect("begun");
    layout
}

/// A layout in which `default` is sealed, and the commit of that fence.
fn fenced() -> (Layout, FenceChange) {
    let mut layout = converting();
    layout.floor = CONVERSION_LEVEL;
    let commit = seal(&mut layout, FENCE);
    (layout, commit)
}

#[test]
fn log_of_the_last_release_still_switches() {
    let mut layout = converting();
    let attempt = layout.epoch();
    let fence = apply(&mut layout, ConversionChange::Fence(attempt)).expect("fenced");
    apply(&mut layout, ConversionChange::Switch { fence, at_ms: 0 }).expect("switched");
    assert_eq!(layout.bucket_of_database(0), Some(TARGET));
}

#[test]
fn labels_and_old_ids_follow_each_conversion() {
    let (mut layout, commit) = fenced();
    assert_eq!(layout.visible_buckets().count(), 2);
    assert_eq!(layout.bucket_named("converting-2"), None);
    assert_eq!([2, u32::MAX].map(|number| layout.bucket_of_database(number)), [None; 2]);
    assert_eq!(layout.label_fences().since(DEFAULT), 0, "paused requests go on after a lift");
    change_fence(&mut layout, commit).expect("switched");
    apply(&mut layout, begin(TARGET, BucketPolicy::durable())).expect("begun");
    let commit = seal(&mut layout, FENCE + 1);
    change_fence(&mut layout, commit).expect("switched");
    assert_eq!(layout.label_fences().running(), None);
    let (last, _) = layout.bucket_named("default").expect("it keeps its name");
    assert_eq!(layout.bucket_of_database(0), Some(last));
    assert_eq!([DEFAULT, TARGET].map(|old| layout.conversions().current_id(old)), [last; 2]);
    assert_eq!(layout.conversions().revision_floor(last), 7 + 2 * REVISION_GAP);
}

#[test]
fn late_switch_is_refused() {
    let (layout, commit) = fenced();
    let run = layout.conversions().running().expect("it runs").run;
    for change in
        [ConversionChange::Retry(run), ConversionChange::Run(TARGET), ConversionChange::Cancel(TARGET)]
    {
        let mut layout = layout.clone();
        apply(&mut layout, change).expect("applied");
        assert_eq!(layout.label_fences().running(), None, "clients go on");
        assert!(change_fence(&mut layout, commit.clone()).is_err());
    }
    // Clients have written before the repeated proposals of the same fence took effect.
    let mut repeated = layout.clone();
    change_fence(&mut repeated, FenceChange::Lift(FENCE)).expect("lifted");
    seal(&mut repeated, FENCE);
    assert!(change_fence(&mut repeated, commit.clone()).is_err());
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
        assert!(change_fence(&mut layout, commit.clone()).is_err());
    }
}

#[test]
fn running_conversion_excludes_other_uses_of_its_buckets() {
    let (mut layout, _) = fenced();
    let epoch = layout.epoch();
    assert_eq!(apply(&mut layout, begin(DEFAULT, BucketPolicy::strong())), Ok(epoch));
    assert!(apply(&mut layout, begin(DEFAULT, BucketPolicy::cache())).is_err());
    assert!(apply(&mut layout, begin(BucketId(1), BucketPolicy::strong())).is_err());
    let name = || "converting-2".parse().expect("a name");
    assert!(layout.check(&Command::DeleteBucket { name: name() }).is_err());
    assert!(layout.check(&Command::CreateBucket { name: name(), policy: BucketPolicy::strong() }).is_err());
    apply(&mut layout, ConversionChange::Cancel(TARGET)).expect("cancelled");
    assert!(layout.was_deleted(TARGET) && layout.databases().is_empty());
}
