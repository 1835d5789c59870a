//! A strong bucket through the library: conditional writes, transactions and watches.

use std::time::Duration;

use slipring::prelude::*;
use slipring::txn::{Condition, Found, Operation, Reply, Txn};
use slipring::{Watch, Watched};
use slipring_core::host::member;

async fn start(folder: &tempfile::TempDir) -> (Node, Bucket) {
    let node = Node::builder(folder.path()).set("default_preset", "strong").start().await;
    let node = node.expect("it starts");
    let bucket = node.bucket("default").expect("every cluster has it");
    (node, bucket)
}

/// The next changes, as keys with their values.
async fn changes(watch: &mut Watch, count: usize) -> Vec<(Bytes, Option<Bytes>)> {
    let mut changes = Vec::new();
    while changes.len() < count {
        let next = watch.next().await.expect("the log has the revision");
        changes.extend(next.into_iter().map(|change| (change.key, change.value)));
    }
    changes
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_many_conditional_writes_succeeds() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, bucket) = start(&folder).await;
    let mut claims = tokio::task::JoinSet::new();
    for number in 0..16 {
        let bucket = bucket.clone();
        claims.spawn(async move {
            let created = bucket.set_if_absent("name", "free").await.expect("an answer");
            (created, bucket.compare_and_set("name", "free", number.to_string()).await.expect("an answer"))
        });
    }
    let (created, swapped): (Vec<bool>, Vec<bool>) = claims.join_all().await.into_iter().unzip();
    assert_eq!([created, swapped].map(|all| all.into_iter().filter(|won| *won).count()), [1, 1]);
    let local = bucket.with(CallOptions { read_acks: Some(1), ..CallOptions::default() });
    assert_eq!(local.get("name").await, bucket.get("name").await);
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_after_a_transaction_has_only_later_changes() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, bucket) = start(&folder).await;
    bucket.set("app/a", "1").await.expect("written");
    let read = bucket.txn(Txn::new().then(Operation::get("app/a"))).await.expect("an outcome");
    let found = Found { value: "1".into(), expires_at: None, revision: Some(read.revision) };
    assert_eq!(read.results, [Reply::Value(Some(found))]);
    let moving = Txn::new()
        .when(Condition::revision("app/a", read.revision))
        .then(Operation::delete("app/a"))
        .then(Operation::add("other", 2));
    let moved = bucket.txn(moving.clone()).await.expect("an outcome");
    assert_eq!((moved.succeeded, moved.revision), (true, read.revision + 2));
    assert!(!bucket.txn(moving).await.expect("an outcome").succeeded);
    bucket.set_for("app/b", "2", Duration::from_millis(200)).await.expect("written");
    let all = [("app/a".into(), None), ("app/b".into(), Some("2".into())), ("app/b".into(), None)];
    for (after, expected) in [(read.revision, &all[..]), (moved.revision, &all[1..])] {
        let mut watch = bucket.watch(Watched::prefix("app/".into()).after(after)).await.expect("a watch");
        let seen = tokio::time::timeout(Duration::from_secs(60), changes(&mut watch, expected.len())).await;
        assert_eq!(seen.expect("the value expires"), expected);
    }
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_above_80_mib_changes_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, bucket) = start(&folder).await;
    let half = Bytes::from(vec![0; 41 << 20]);
    let txn = Txn::new().then(Operation::put("a", half.clone())).then(Operation::put("b", half));
    let error = bucket.txn(txn).await.expect_err("it is refused");
    assert!(error.kind == ErrorKind::Invalid && error.message.contains("split it"), "{error}");
    assert_eq!(bucket.get("a").await, Ok(None));
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn handle_follows_its_bucket_through_conversions() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, bucket) = start(&folder).await;
    let mut count = 0;
    for policy in [BucketPolicy::durable(), BucketPolicy::strong()] {
        let id = member(&node).bucket_named("default").expect("it keeps its name");
        slipring_node::BucketConversions(member(&node)).begin(id, policy).await.expect("it begins");
        while member(&node).layout().conversions().running().is_some() {
            count += 1;
            bucket.set(format!("key-{count}"), "value").await.expect("it waits at the fence");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(!member(&node).has_bucket(id));
        for number in 1..=count {
            assert_eq!(bucket.get(format!("key-{number}")).await, Ok(Some("value".into())));
        }
    }
    bucket.watch(Watched::key("key-1".into())).await.expect("it is strong again");
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_policy_is_rejected_and_creates_no_bucket() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, _) = start(&folder).await;
    let max_bytes = std::num::NonZeroU64::new(1 << 30);
    for (policy, step) in [
        (BucketPolicy { max_bytes, ..BucketPolicy::durable().global() }, "remove max_bytes or scope"),
        (
            BucketPolicy { read_acks: Some(1), write_acks: Some(1), ..BucketPolicy::strong() },
            "remove read_acks",
        ),
        (BucketPolicy::strong().with_shards(3), "shards must be 1, 2, 4"),
    ] {
        let error = node.create_bucket("new", policy).await.expect_err("it is rejected");
        assert!(error.kind == slipring::ErrorKind::Invalid && error.message.contains(step), "{error}");
        assert!(node.bucket("new").is_err());
    }
    node.shutdown().await.expect("it stops");
}
