//! The handles of a program: their arguments, their traits and their methods.

use std::fmt::Debug;
use std::time::Duration;

use slipring::prelude::*;
use slipring::{blobs, collections, events, logs, names, scans};
use slipring_example_scores::Scores;

const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn every_handle_fits_into_a_struct_that_derives_debug() {
    fn has_debug<T: Debug>() {}
    has_debug::<(Node, Builder, Bucket, slipring::Transaction, slipring::Lock, slipring::Queue)>();
    has_debug::<(slipring::Watch, slipring::BucketWatch, slipring::Nearest, slipring::RemoteBucket)>();
    has_debug::<(collections::Hash, collections::List, collections::Set, collections::SortedSet)>();
    has_debug::<(events::Subscription, events::MemberEvents, events::PartitionEvents)>();
    has_debug::<(blobs::BlobBucket, blobs::Blob, blobs::Reader, blobs::Writer)>();
    has_debug::<(slipring::Federation, names::Names, logs::Log, scans::Scan, scans::CoverageQuery<Scores>)>();
}

async fn use_borrowed(node: &Node, name: &str, bytes: &[u8]) -> Result<(), Error> {
    let bucket = node.bucket("default")?;
    bucket.set(name, bytes).await?;
    assert_eq!(bucket.get(name).await?.as_deref(), Some(bytes));
    assert!(bucket.hash(bytes).set(name, b"literal").await?);
    assert_eq!(bucket.lock([1, 2]).inspect().await?, None);
    assert_eq!(node.publish(name, bytes).await?, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_values_may_be_borrowed() -> Result<(), Error> {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).start().await.expect("it starts");
    let task = tokio::spawn(async move {
        let name = format!("user:{}", 7);
        use_borrowed(&node, &name, name.to_uppercase().as_bytes()).await?;
        node.shutdown().await
    });
    task.await.expect("no panic")
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_reads_many_keys_and_sets_ttls() -> Result<(), Error> {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).start().await.expect("it starts");
    for bucket in [node.bucket("default")?, node.bucket("cache")?] {
        bucket.set_json_for("1", &[1], HOUR).await?;
        bucket.set_json_for("2", &[2], Duration::ZERO).await?;
        bucket.set("3", "ends").await?;
        bucket.set("299", "stays").await?;
        assert!(bucket.expire("3", Duration::ZERO).await?);
        assert!(bucket.expire("299", Duration::MAX).await?);
        assert!(!bucket.expire("absent", HOUR).await?);
        let keys: Vec<String> = (0..300).map(|number| number.to_string()).collect();
        let task = tokio::spawn(async move { bucket.get_many(&keys).await });
        let mut expected = vec![None; 300];
        expected.splice(1..2, [Some("[1]".into())]);
        expected.splice(299.., [Some("stays".into())]);
        assert_eq!(task.await.expect("no panic")?, expected);
    }
    node.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn feature_80_limiter_counts_the_requests_of_each_key() -> Result<(), Error> {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).start().await.expect("it starts");
    let limiter = node.limiter(3, HOUR).await?;
    assert_eq!(limiter.take("ada", 2).await?.remaining, 1);
    let refused = limiter.take("ada", 2).await?;
    assert!(!refused.is_allowed && refused.retry_after.is_some_and(|wait| wait <= HOUR / 3), "{refused:?}");
    assert!(limiter.take("bob", 3).await?.is_allowed);
    assert!(!limiter.take("eve", u64::MAX).await?.is_allowed);
    limiter.reset("ada").await?;
    assert!(limiter.take("ada", 3).await?.is_allowed);

    assert!(!limiter.clone().burst(1).take("burst", 2).await?.is_allowed);
    let window = node.bucket("limits")?.limiter(1, HOUR).window().fail_open();
    assert!(window.take("window", 1).await?.is_allowed && !window.take("window", 1).await?.is_allowed);
    for invalid in [window.burst(2), node.limiter(0, HOUR).await?, node.limiter(1, Duration::ZERO).await?] {
        assert!(invalid.take("ada", 1).await.is_err_and(|error| error.kind == ErrorKind::Invalid));
    }
    node.shutdown().await
}
