//! The calls that the manual of the last release names outside of its programs. They are only compiled.

#![allow(dead_code, unused_must_use, reason = "only the names and the types of the arguments count")]

use std::time::Duration;

use slipring::blobs::{Attributes, Condition};
use slipring::names::{Listed, Reading};
use slipring::policy::{BucketScope, ConflictResolution, QuorumMode, ReadMode, ReplicaCount, Replication};
use slipring::prelude::*;
use slipring::scans::KeyFilter;
use slipring::service::Query;
use slipring::txn::Txn;
use slipring::{BucketSpec, BucketWatch, Nearest, NewMessage, Watch, WatchCursor, Watched};

type Outcome = Result<(), Box<dyn std::error::Error>>;

const TIME: Duration = Duration::from_secs(1);

fn builder(builder: Builder) -> Builder {
    let builder = builder.set("memory_limit", "512MiB").environment().config_file("slipring.toml");
    builder.serve_redis_socket("redis.sock").server_ports().insecure(true).leave_on_stop(true).federate("eu")
}

async fn node(node: Node, source: impl slipring::discovery::Discovery) -> Outcome {
    node.reload()?;
    node.subscribe(["news"]).await?;
    Node::builder("data").token(node.create_token(1, TIME, false).await?);
    node.federation()?.set_rendezvous(source);
    node.stopped();
    Ok(node.leave().await?)
}

#[allow(
    clippy::useless_conversion,
    clippy::unnecessary_fallible_conversions,
    reason = "the manual converts a spec in this way"
)]
async fn policies(node: Node) -> Outcome {
    let strong = BucketSpec::strong().with_replication(Replication::Raft { shards: 4 });
    let durable = BucketSpec::durable().with_replicas(ReplicaCount::Fixed(5));
    for spec in [
        strong.with_reads(ReadMode::Lease),
        durable.with_scope(BucketScope::Global).with_resolution(ConflictResolution::Merge),
        BucketSpec::durable().with_quorum_mode(QuorumMode::Sloppy),
    ] {
        node.create_bucket("profiles", spec.try_into()?).await?;
    }
    node.create_bucket("sharded", BucketPolicy::strong().with_shards(4)).await?;
    node.create_bucket("global", BucketPolicy::durable().global().merging()).await?;
    Ok(())
}

async fn keys(bucket: Bucket) -> Outcome {
    let bucket = bucket.with(CallOptions { read_acks: Some(1), deadline: Some(TIME), ..Default::default() });
    bucket.get_json::<u64>("key").await?;
    bucket.set_for("key", "value", TIME).await?;
    bucket.set_if_absent("key", "value").await?;
    bucket.compare_and_set("key", "old", "new").await?;
    bucket.replace("key", "value").await?;
    bucket.take("key").await?;
    bucket.delete("key").await?;
    bucket.get("key").await?;
    bucket.list("list").len().await?;
    bucket.txn(Txn::new()).await?;
    bucket.transaction().run();
    bucket.partition_of("key")?.contains("key");
    let cursor = bucket.scan(KeyFilter::pattern("user:*:mail"))?.cursor().ok_or("complete")?;
    bucket.scan(KeyFilter::all())?.resume(cursor)?;
    Ok(())
}

async fn watches(bucket: Bucket) -> Outcome {
    let mut watch: Watch = bucket.watch(Watched::prefix("user:".into()).after(7).in_shard(0)).await?;
    watch.next().await?;
    let all: BucketWatch = bucket.watch_all("user:", None).await?;
    let _: &WatchCursor = all.cursor();
    Ok(())
}

fn cells(cells: &mut Cells<'_>) {
    Query::first(10).from("a").skip(1);
    Query::last(10).after(cells.cursor()).rank_of("ada");
    let _ = (cells.count(), cells.rank(), cells.next_revision());
    cells.other(b"key").put_sum("1", None);
    cells.expire(None);
    cells.expire_at("ada", None);
    let _ = (Footprint::All, Footprint::Keys(Vec::new()), Access::BlindWrite);
    let _ = (Consistency::Quorum, Consistency::Linearizable);
}

fn service<S: Service>() {
    let _ = (S::NEEDS, S::MIN_VERSION, S::READS_SIBLINGS);
    let _ = (S::merge, S::query, S::consumes, S::events);
}

async fn locks_and_queues(node: Node, bucket: Bucket) -> Outcome {
    for lock in [node.lock("name").await?, bucket.lock("name")] {
        let token = lock.acquire(TIME, TIME).await?;
        lock.renew(token, TIME).await?;
        lock.release(token).await?;
        lock.inspect().await?;
    }
    for queue in [node.queue("name").await?, bucket.queue("name")] {
        queue.send([NewMessage::new("body")]).await?;
        let messages = queue.receive(1, TIME, TIME).await?;
        queue.acknowledge(messages.into_iter().map(|message| message.receipt)).await?;
    }
    Ok(())
}

async fn names(node: Node, client: Nearest) -> Outcome {
    let names = node.names()?;
    names.put("ada", "1").await?;
    names.put_as("id", "ada", "1").await?;
    names.get("ada", Reading::Local).await?;
    names.inspect("ada").await?;
    names.list(Listed::default(), 0, 10).await?;
    client.put("ada", "1").await?;
    client.get("ada", Reading::Verified).await?;
    Ok(())
}

async fn logs(node: Node) -> Outcome {
    let log = node.log("payments")?;
    log.append("entry").await?;
    log.append_all(&["entry"]).await?;
    log.get(0).await?;
    log.entries(0, 10).await?;
    log.status().await?;
    log.prove(0).await?;
    log.prove_consistency(1).await?;
    Ok(log.enable_with_values().await?)
}

async fn blobs(node: Node) -> Outcome {
    let films = node.blobs("films").await?;
    films.put("name", "content").await?;
    films.get("name").await?;
    films.writer("name")?;
    films.open("name").await?;
    films.list(b"", b"", 10).await?;
    films.delete("name", Condition::default()).await?;
    let upload = films.begin_upload("name", Attributes::default()).await?;
    films.part_writer("name", upload, 1).await?;
    films.complete(("name", upload), Vec::new(), Attributes::default(), Condition::default()).await?;
    Ok(())
}
