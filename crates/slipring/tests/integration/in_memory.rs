//! Nodes without a folder, alone and as a cluster for tests.

use std::time::Duration;

use slipring::TestCluster;
use slipring::prelude::*;

#[tokio::test(flavor = "multi_thread")]
async fn feature_81_node_serves_without_a_folder() -> Result<(), Box<dyn std::error::Error>> {
    let entries = || std::fs::read_dir(".").map(Iterator::count).ok();
    let before = entries();
    let node = Node::in_memory().serve_http(([127, 0, 0, 1], 0).into()).start().await?;
    let durable = node.create_bucket("durable", BucketPolicy::durable()).await?;
    for bucket in [node.bucket("default")?, node.bucket("cache")?, durable] {
        bucket.set("ada", "Lovelace").await?;
        assert_eq!(bucket.get("ada").await?, Some("Lovelace".into()));
    }
    let films = node.blobs("films").await?;
    let film = Bytes::from(vec![7; 300_000]);
    films.put("trailer", film.clone()).await?;
    assert!(films.get("trailer").await? == Some(film));
    node.shutdown().await?;
    assert_eq!(entries(), before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_limit_also_holds_for_durable_buckets() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::in_memory().set("memory_limit", "16MiB").start().await?;
    let bucket = node.create_bucket("durable", BucketPolicy::durable()).await?;
    let mut stored = 0;
    while bucket.set(stored.to_string(), vec![7; 1 << 20]).await.is_ok() {
        stored += 1;
        assert!(stored <= 17);
    }
    assert!(stored > 8 && bucket.delete("0").await?, "{stored}");
    Ok(node.shutdown().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_need_a_folder_are_rejected() {
    for (name, value) in [("data", "folder"), ("disk_key_file", "key"), ("tls", "auto")] {
        let error = Node::in_memory().set(name, value).start().await.expect_err(name).to_string();
        assert!(error.contains(name) && error.contains("needs a folder"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_for_tests_outlives_a_killed_node() -> Result<(), Box<dyn std::error::Error>> {
    let mut cluster = TestCluster::start(3, |builder| builder.set("partition_bits", 3)).await?;
    let durable = cluster.node(1).create_bucket("durable", BucketPolicy::durable()).await?;
    durable.set("ada", "Lovelace").await?;
    let killed = cluster.node(0).bucket("default")?;
    killed.set("ada", "Lovelace").await?;
    let under_way = tokio::spawn({
        let killed = killed.clone();
        async move { while killed.add("count", 1).await.is_ok() {} }
    });
    cluster.kill(0);
    assert_eq!(durable.get("ada").await?, Some("Lovelace".into()), "a quorum needs no failover");
    under_way.await?;
    assert!(killed.get("ada").await.is_err_and(|error| error.kind == ErrorKind::Unavailable));

    let survivor = cluster.node(1).bucket("default")?;
    let healed = async {
        while survivor.set("grace", "Hopper").await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), healed).await?;
    assert_eq!(survivor.get("ada").await?, Some("Lovelace".into()));
    assert_eq!(cluster.add().await?, 3);
    Ok(())
}
