//! Rewinds, with the fences and the history that they need.

use slipring_model::{ClusterId, Versions};

use super::super::tests::{entry, node};
use super::super::{Amendment, BackupChange, Command, FenceChange, LabelChange, NodeEntry, Proposal, Switch};
use super::*;

const DEFAULT: BucketId = BucketId(0);
const CACHE: BucketId = BucketId(1);
const RESTORED: BucketId = BucketId(2);

fn founded() -> Layout {
    let founder = NodeEntry { versions: Versions { oldest: 13, newest: 14 }, ..entry(1, "a") };
    Layout::found(ClusterId([1; 16]), 2, (node(1), founder))
}

/// Also sends the proposal and the layout through their stored forms.
fn amend(layout: &mut Layout, amendment: Amendment) -> Result<Applied, Refused> {
    let bytes = rmp_serde::to_vec_named(&Proposal::Amendment(amendment)).expect("plain data");
    let applied = layout.apply_proposal(9, &rmp_serde::from_slice(&bytes).expect("a proposal"));
    let bytes = rmp_serde::to_vec_named(layout).expect("plain data");
    assert_eq!(rmp_serde::from_slice::<Layout>(&bytes).expect("a layout"), *layout);
    applied
}

fn fence(layout: &mut Layout, change: FenceChange) -> Result<Applied, Refused> {
    amend(layout, Amendment::Fence { change, author: None })
}

fn rewind(layout: &mut Layout, change: RewindChange) -> Result<Applied, Refused> {
    amend(layout, Amendment::Rewind { change, author: None })
}

fn switch(layout: &mut Layout, switch: Switch) -> Result<Applied, Refused> {
    let id = layout.epoch();
    fence(layout, FenceChange::Raise(id, layout.switched_by(&switch)?))?;
    fence(layout, FenceChange::Seal(id))?;
    fence(layout, FenceChange::Commit { id, switch, at_ms: 7 })
}

fn exchange(layout: &mut Layout, stage: RewindStage) -> Result<Applied, Refused> {
    let id = layout.rewinds().running.as_ref().expect("a rewind").id;
    switch(layout, Switch::Rewind { id, stage, revision: 100 })
}

fn end(layout: &mut Layout, stage: RewindStage) -> Result<Applied, Refused> {
    let id = layout.rewinds().running.as_ref().expect("a rewind").id;
    rewind(layout, RewindChange::End { id, stage, failure: None })
}

fn swap() -> Switch {
    Switch::Labels(LabelChange::Swap([(0, DEFAULT), (1, CACHE)]))
}

fn restoring(layout: &Layout, next: Option<u64>) -> Restoring {
    let (backup, source) = ("id".to_owned(), "default".to_owned());
    Restoring { backup, source, at_ms: None, next, starts: layout.starts(), is_served: false }
}

/// Rewinds `default` to a moment at which it was database 1.
fn plan(layout: &Layout) -> RewindPlan {
    let label = |name: &str, number| Label { name: name.parse().expect("a name"), number };
    let restored = RewoundBucket {
        replaces: Some(DEFAULT),
        label: label("default", 1),
        policy: BucketPolicy::durable(),
        restoring: restoring(layout, Some(0)),
    };
    let relabeled = [(CACHE, Some(label("cache", 0)))].into();
    RewindPlan { to_ms: 5, chosen: Vec::new(), present: layout.labels(), restored: vec![restored], relabeled }
}

fn filling() -> Layout {
    let mut layout = founded();
    let plan = plan(&layout);
    rewind(&mut layout, RewindChange::Begin(plan)).expect("it begins");
    layout
}

fn switched() -> Layout {
    let mut layout = filling();
    let filled = BackupChange::Progress(RESTORED, restoring(&layout, None));
    layout.apply(9, &Command::Backup(filled)).expect("progress");
    exchange(&mut layout, RewindStage::Switched).expect("it switches");
    layout
}

fn table(layout: &Layout) -> String {
    let rows =
        layout.labels().into_iter().map(|(id, label)| format!("{}:{}={}", id.0, label.name, label.number));
    rows.collect::<Vec<_>>().join(" ")
}

#[test]
fn swap_needs_its_own_sealed_fence_over_both_buckets() {
    let commit = |id| FenceChange::Commit { id, switch: swap(), at_ms: 7 };
    let mut layout = founded();
    fence(&mut layout, FenceChange::Raise(1, [DEFAULT].into())).expect("raised");
    assert!(fence(&mut layout, FenceChange::Raise(2, [CACHE].into())).is_err(), "one at a time");
    fence(&mut layout, FenceChange::Seal(1)).expect("sealed");
    assert!(fence(&mut layout, commit(1)).is_err(), "the fence lacks a bucket");
    fence(&mut layout, FenceChange::Lift(1)).expect("lifted");

    fence(&mut layout, FenceChange::Raise(2, [DEFAULT, CACHE].into())).expect("raised");
    assert!(fence(&mut layout, commit(2)).is_err(), "it is not sealed");
    fence(&mut layout, FenceChange::Seal(2)).expect("sealed");
    assert!(fence(&mut layout, commit(1)).is_err(), "that fence was lifted");
    for _repeated in 0..2 {
        fence(&mut layout, commit(2)).expect("committed");
        assert_eq!(table(&layout), "0:default=1 1:cache=0");
    }
    assert_eq!(layout.label_fences().since(CACHE), layout.epoch());
    assert!(!layout.label_fences().pauses(CACHE));
}

#[test]
fn history_has_whole_changes_and_a_bound() {
    let mut layout = founded();
    for _ in 0..300 {
        switch(&mut layout, swap()).expect("swapped");
    }
    let changes = layout.bucket_history().changes;
    assert_eq!(changes.len(), 512);
    let last = changes.last().expect("a change");
    let numbers = [&last.before, &last.after].map(|label| label.as_ref().map(|label| label.number));
    assert_eq!(
        (last.bucket, last.at_ms, last.epoch, numbers),
        (CACHE, 7, layout.epoch(), [Some(0), Some(1)])
    );
}

#[test]
fn clients_see_no_bucket_before_its_last_key() {
    let mut layout = filling();
    assert_eq!(table(&layout), "0:default=0 1:cache=1");
    assert!(exchange(&mut layout, RewindStage::Switched).is_err());
    let before_start = Restoring { starts: layout.starts() + 1, ..restoring(&layout, None) };
    layout.apply(9, &Command::Backup(BackupChange::Progress(RESTORED, before_start))).expect("progress");
    assert!(exchange(&mut layout, RewindStage::Switched).is_err(), "a node has started since");
    layout.apply(9, &Command::Backup(BackupChange::End(vec![RESTORED]))).expect("abandoned");
    assert!(layout.rewinds().running.is_none() && layout.was_deleted(RESTORED));
}

#[test]
fn other_changes_wait_for_the_switch() {
    let mut layout = filling();
    assert!(switch(&mut layout, swap()).is_err());
    for name in ["cache", "rewind-2"] {
        assert!(
            layout.apply(9, &Command::DeleteBucket { name: name.parse().expect("a name") }).is_err(),
            "{name}"
        );
    }
    let same = plan(&layout);
    assert!(rewind(&mut layout, RewindChange::Begin(RewindPlan { to_ms: 6, ..same.clone() })).is_err());
    rewind(&mut layout, RewindChange::Begin(same)).expect("a repeated proposal");
    assert!(end(&mut layout, RewindStage::Switched).is_err());
    end(&mut layout, RewindStage::Filling).expect("cancelled");
    assert_eq!((table(&layout).as_str(), layout.buckets().len()), ("0:default=0 1:cache=1", 2));
}

#[test]
fn finish_deletes_the_replaced_bucket() {
    let mut layout = switched();
    assert_eq!(table(&layout), "1:cache=0 2:default=1");
    assert!(layout.backups().restores.is_empty() && layout.conversions().revision_floor(RESTORED) >= 100);
    assert!(layout.apply(9, &Command::DeleteBucket { name: "replaced-0".parse().expect("a name") }).is_err());
    end(&mut layout, RewindStage::Switched).expect("finished");
    assert!(layout.was_deleted(DEFAULT));
    assert_eq!(layout.conversions().current_id(DEFAULT), RESTORED);
}

#[test]
fn undo_brings_labels_and_handles_back() {
    let mut layout = switched();
    exchange(&mut layout, RewindStage::Undone).expect("undone");
    assert_eq!(table(&layout), "0:default=0 1:cache=1");
    assert!(exchange(&mut layout, RewindStage::Undone).is_err(), "a second undo would rewind again");
    end(&mut layout, RewindStage::Undone).expect("finished");
    assert!(layout.was_deleted(RESTORED));
    assert_eq!([DEFAULT, RESTORED].map(|bucket| layout.conversions().current_id(bucket)), [DEFAULT; 2]);
}

#[test]
fn undo_sets_a_new_namesake_aside() {
    let create =
        Command::CreateBucket { name: "jobs".parse().expect("a name"), policy: BucketPolicy::durable() };
    let mut layout = founded();
    layout.apply(9, &create).expect("created");
    let relabeled = [(BucketId(2), None)].into();
    let plan = RewindPlan { restored: Vec::new(), relabeled, ..plan(&layout) };
    rewind(&mut layout, RewindChange::Begin(plan)).expect("it begins");
    exchange(&mut layout, RewindStage::Switched).expect("it switches");
    layout.apply(9, &create).expect("created again");
    exchange(&mut layout, RewindStage::Undone).expect("undone");
    assert_eq!(table(&layout), "0:default=0 1:cache=1 2:jobs=2");
    assert!(layout.is_hidden(BucketId(3)) && !layout.was_deleted(BucketId(3)));
}
