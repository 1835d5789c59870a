//! The handles of a program: their arguments, their traits and their methods.

use std::fmt::Debug;

use slipring::prelude::*;
use slipring::{blobs, collections, events, logs, names, scans};
use slipring_example_scores::Scores;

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
