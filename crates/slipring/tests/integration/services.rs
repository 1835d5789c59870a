//! A service of one's own in a real node: its requests arrive as Rust values, as JSON over HTTP, and as Redis commands.

pub(crate) mod own_bucket;
mod permissions;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use slipring::prelude::*;
use slipring_core::host::member;
use slipring_example_scores::{Request, SCORES};
use slipring_ring::Command;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const ANY_PORT: ([u8; 4], u16) = ([127, 0, 0, 1], 0);
const PATIENCE: Duration = Duration::from_secs(60);

/// Panics on every request but `false`, and in its Redis command.
struct Fragile;

static FRAGILE: Fragile = Fragile;

impl Service for Fragile {
    type Request = bool;
    type Response = ();

    const NAME: &'static str = "fragile";
    const NEEDS: Consistency = Consistency::Quorum;

    fn access(&self, _request: &bool) -> Access {
        Access::ReadModifyWrite
    }

    fn execute(&self, _context: &Context, panics: bool, cells: &mut Cells<'_>) {
        cells.put("changed", None);
        assert!(!panics, "as the request demands");
    }

    fn redis_commands(&self) -> &'static [RedisCommand<Self>] {
        &[
            RedisCommand {
                name: "fragile.run",
                arguments: "key",
                summary: "Panics.",
                since: "1.0.0",
                flags: redis_flags::READS_AND_UPDATES,
                run: |_| panic!("as always"),
            },
            RedisCommand {
                name: "fragile.all",
                arguments: "(key number)...",
                summary: "Changes all keys or none.",
                since: "1.0.0",
                flags: redis_flags::READS_AND_UPDATES | redis_flags::MINIMUM | redis_flags::ALL_OR_NONE,
                run: |call| {
                    call.integer(0)?;
                    Ok(RedisRequest::new(false, |()| RedisReply::Integer(1)))
                },
            },
        ]
    }
}

/// Has requests and responses that postcard cannot carry. Its responses have no JSON form either.
struct Flat;

static FLAT: Flat = Flat;

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct FlatResponse {
    #[serde(flatten)]
    rest: Value,
    pairs: BTreeMap<(u8, u8), u8>,
}

impl Service for Flat {
    type Request = Value;
    type Response = FlatResponse;

    const NAME: &'static str = "flat";
    const NEEDS: Consistency = Consistency::Eventual;

    fn access(&self, _request: &Value) -> Access {
        Access::ReadModifyWrite
    }

    fn execute(&self, _context: &Context, rest: Value, cells: &mut Cells<'_>) -> FlatResponse {
        cells.put("changed", None);
        FlatResponse { rest, pairs: [((1, 2), 3)].into() }
    }
}

/// Works only if all requests on a key have one order.
struct Lock;

static LOCK: Lock = Lock;

impl Service for Lock {
    type Request = ();
    type Response = ();

    const NAME: &'static str = "lock";
    const NEEDS: Consistency = Consistency::Linearizable;

    fn access(&self, _request: &()) -> Access {
        Access::ReadModifyWrite
    }

    fn execute(&self, _context: &Context, _request: (), _cells: &mut Cells<'_>) {}
}

/// Has a Redis command with the name of another.
struct Namesake;

static NAMESAKE: Namesake = Namesake;

impl Service for Namesake {
    type Request = ();
    type Response = ();

    const NAME: &'static str = "namesake";

    fn access(&self, _request: &()) -> Access {
        Access::Read
    }

    fn execute(&self, _context: &Context, _request: (), _cells: &mut Cells<'_>) {}

    fn redis_commands(&self) -> &'static [RedisCommand<Self>] {
        &[RedisCommand {
            name: "get",
            arguments: "key",
            summary: "Does nothing.",
            since: "1.0.0",
            flags: redis_flags::READS,
            run: |_| Ok(RedisRequest::new((), |()| RedisReply::Ok)),
        }]
    }
}

/// Keeps the partition of the key busy for as many milliseconds as the request says.
struct Slow;

static SLOW: Slow = Slow;
static IS_SLOW_NOW: AtomicBool = AtomicBool::new(false);

impl Service for Slow {
    type Request = u64;
    type Response = ();

    const NAME: &'static str = "slow";

    fn access(&self, _request: &u64) -> Access {
        Access::Read
    }

    fn execute(&self, _context: &Context, busy_ms: u64, _cells: &mut Cells<'_>) {
        IS_SLOW_NOW.store(true, Ordering::Release);
        std::thread::sleep(Duration::from_millis(busy_ms));
    }
}

/// Waits for a condition, and fails if it takes too long.
async fn wait_until(condition: &str, is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(tokio::time::timeout(PATIENCE, waiting).await.is_ok(), "waited in vain until {condition}");
}

fn policy(service: &str) -> BucketPolicy {
    BucketPolicy { service: service.to_owned(), ..BucketPolicy::durable() }
}

/// Sends bytes, and returns all bytes of the answer until the peer closes the connection.
pub(crate) async fn ask(address: Option<SocketAddr>, request: &str) -> String {
    let mut stream = TcpStream::connect(address.expect("the port is open")).await.expect("it serves");
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("it answers");
    answer
}

pub(crate) fn post(path: &str, body: &str) -> String {
    format!(
        "POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn feature_1_service_is_reachable_by_every_way() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).redis(ANY_PORT.into()).http(ANY_PORT.into()).service(&SCORES);
    let node = node.start().await.expect("it starts");
    let scores = node.create_bucket("scores", policy("scores")).await.expect("a bucket");
    assert_eq!(scores.call(&SCORES, "ada", Request::Raise { score: 5 }).await, Ok(5));

    let path = "/v1/services/scores/scores/ada";
    let raised = ask(node.http_address(), &post(path, r#"{"Raise":{"score":7}}"#)).await;
    assert!(raised.starts_with("HTTP/1.1 200") && raised.ends_with("\r\n\r\n7"), "{raised}");
    let refused = ask(node.http_address(), &post(path, r#"{"Raise":{}}"#)).await;
    assert!(refused.starts_with("HTTP/1.1 400") && refused.contains("missing field `score`"), "{refused}");
    let unknown = ask(node.http_address(), &post("/v1/services/nope/scores/ada", "1")).await;
    assert!(
        unknown.starts_with("HTTP/1.1 400") && unknown.contains("kv, limiter, lock, queue, scores"),
        "{unknown}"
    );

    let bucket = node.bucket_named("scores").expect("it exists").0;
    let commands = format!(
        "SELECT {bucket}\r\nSCORE.RAISE ada 9\r\nscore.best ada\r\nSCORE.RAISE ada x\r\nSCORE.BEST\r\nQUIT\r\n"
    );
    let replies = ask(node.redis_address(), &commands).await;
    let expected = "+OK\r\n:9\r\n:9\r\n-ERR the score must be a whole number\r\n\
         -ERR wrong number of arguments for 'score.best' command\r\n+OK\r\n";
    assert_eq!(replies, expected);
    let together = format!(
        "SELECT {bucket}\r\nMULTI\r\nSCORE.RAISE {{team}}ada 3\r\nSCORE.BEST {{team}}ada\r\nSCORE.BEST {{team}}bob\r\nEXEC\r\n\
         QUIT\r\n"
    );
    let replies = ask(node.redis_address(), &together).await;
    assert_eq!(replies, "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n:3\r\n:3\r\n:0\r\n+OK\r\n");
    let described = ask(node.redis_address(), "COMMAND GETKEYS score.raise ada 1\r\nQUIT\r\n").await;
    assert_eq!(described, "*1\r\n$3\r\nada\r\n+OK\r\n");
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_changes_all_keys_of_one_hash_tag_or_none() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).service(&FRAGILE).service(&SCORES).start().await;
    let node = node.expect("it starts");
    let scores = node.create_bucket("scores", policy("scores")).await.expect("a bucket");
    let mut transaction = scores.transaction();
    let raised = transaction.add(&SCORES, "{team}ada".into(), Request::Raise { score: 5 });
    let best = transaction.add(&SCORES, "{team}ada".into(), Request::Best);
    let other = transaction.add(&SCORES, "{team}bob".into(), Request::Raise { score: 3 });
    transaction.run();
    assert_eq!((raised.await, best.await, other.await), (Ok(5), Ok(5), Ok(3)));

    let mut transaction = scores.transaction();
    let calls = ["one", "other"].map(|key| transaction.add(&SCORES, key.into(), Request::Raise { score: 1 }));
    transaction.run();
    for call in calls {
        assert!(call.await.is_err_and(|error| error.message.contains("the same hash tag")));
    }
    let fragile = node.create_bucket("fragile", policy("fragile")).await.expect("a bucket");
    let mut transaction = fragile.transaction();
    let calls = [false, true].map(|panics| transaction.add(&FRAGILE, "key".into(), panics));
    transaction.run();
    for call in calls {
        assert!(call.await.is_err_and(|error| error.message.contains("panicked")));
    }
    let id = member(&node).bucket_named("fragile").expect("it exists");
    assert!(
        member(&node).scan(id, slipring_model::Cursor::START, 10).await.expect("it answers").keys.is_empty()
    );
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_a_service_fails_only_its_request() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).redis(ANY_PORT.into()).service(&FRAGILE).start().await;
    let node = node.expect("it starts");
    let bucket = node.create_bucket("fragile", policy("fragile")).await.expect("a bucket");
    let error = bucket.call(&FRAGILE, "key", true).await.expect_err("it panicked");
    assert!(error.kind == ErrorKind::Internal && error.message.contains("\"fragile\" panicked"), "{error}");
    let id = member(&node).bucket_named("fragile").expect("it exists");
    let page = member(&node).scan(id, slipring_model::Cursor::START, 10).await.expect("it answers");
    assert!(page.keys.is_empty(), "the change before the panic has no effect");
    let replies = ask(node.redis_address(), "FRAGILE.RUN key\r\nPING\r\nQUIT\r\n").await;
    assert!(replies.starts_with("-INTERNAL") && replies.contains("\"fragile\" panicked"), "{replies}");
    assert!(replies.ends_with("+PONG\r\n+OK\r\n"), "{replies}");
    assert_eq!(bucket.call(&FRAGILE, "key", false).await, Ok(()), "the node lives");
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn feature_10_values_outlive_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).start().await.expect("it starts");
    let bucket = node.bucket("default").expect("it exists");
    bucket.set_json("ada", &("Lovelace", 1815)).await.expect("written");
    assert_eq!(bucket.add("visits", 2).await, Ok(2));
    assert!(bucket.add("ada", 1).await.is_err_and(|error| error.message.contains("integer")));
    assert!(node.bucket("nope").is_err());
    drop(bucket);
    node.shutdown().await.expect("it stops");
    let node = Node::builder(folder.path()).start().await.expect("it starts again");
    let bucket = node.bucket("default").expect("it exists");
    assert_eq!(bucket.get_json("ada").await, Ok(Some(("Lovelace".to_owned(), 1815))));
    assert_eq!((bucket.delete("ada").await, bucket.delete("ada").await), (Ok(true), Ok(false)));
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_return_the_previous_value_and_obey_options() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).start().await.expect("it starts");
    let bucket = node.bucket("default").expect("it exists");
    assert_eq!(bucket.replace("key", "one").await, Ok(None));
    assert_eq!(bucket.replace("key", "two").await, Ok(Some("one".into())));
    let two = bucket.with(CallOptions { write_acks: Some(2), ..CallOptions::default() });
    let mut transaction = two.transaction();
    let refused = transaction.add(&slipring_apps::KV, "key".into(), slipring_apps::kv::Request::Take);
    transaction.run();
    for refused in [two.take("key").await, refused.await.map(|_| None)] {
        assert!(refused.is_err_and(|error| error.kind == ErrorKind::Unavailable), "there is one copy");
    }
    assert_eq!((bucket.take("key").await, bucket.take("key").await), (Ok(Some("two".into())), Ok(None)));
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_services_of_one_name_are_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let started = Node::builder(folder.path()).service(&SCORES).service(&SCORES).start().await;
    let error = started.expect_err("it is refused").to_string();
    assert!(error.contains("two services are called \"scores\""), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 16)]
async fn change_that_the_node_does_not_use_yet_has_an_unknown_outcome() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).service(&SLOW).start().await.expect("it starts");
    let bucket = node.create_bucket("slow", policy("slow")).await.expect("a bucket");
    let busy = tokio::spawn(async move { bucket.call(&SLOW, "key", 5_000).await });
    wait_until("the service is busy", || IS_SLOW_NOW.load(Ordering::Acquire)).await;
    // A node splits a partition only after the requests in it.
    let bits = member(&node).layout().bits() + 1;
    let error =
        member(&node).propose(Command::Split { bits, expected_epoch: None }).await.expect_err("it is busy");
    assert!(
        error.kind == ErrorKind::OutcomeUnknown && error.message.contains("the change is made"),
        "{error}"
    );
    assert_eq!(busy.await.expect("no panic"), Ok(()));
    wait_until("the ring is split", || member(&node).layout().bits() == bits).await;
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_redis_command_leaves_no_node_running() {
    let folder = tempfile::tempdir().expect("a folder");
    let builder = || Node::builder(folder.path()).redis(ANY_PORT.into());
    let error = builder().service(&NAMESAKE).start().await.expect_err("the name is taken").to_string();
    assert!(error.contains("\"get\"") && error.contains("rename it"), "{error}");
    let node = builder().start().await.expect("the folder is free again");
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_with_less_than_its_service_needs_is_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let node =
        Node::builder(folder.path()).service(&LOCK).service(&FRAGILE).start().await.expect("it starts");
    let cache = BucketPolicy { service: "fragile".to_owned(), ..BucketPolicy::cache() };
    for (policy, expected) in [
        (policy("lock"), "the service \"lock\" needs a linearizable bucket"),
        (cache, "read_acks and write_acks together must be more than replicas"),
        (policy("nope"), "fragile, kv, limiter, lock"),
    ] {
        let error = node.create_bucket("new", policy).await.expect_err("it is refused");
        assert!(error.kind == ErrorKind::Invalid && error.message.contains(expected), "{error}");
        assert!(node.bucket("new").is_err());
    }
    let most = BucketPolicy { replicas: u8::MAX, ..policy("fragile") };
    assert!(node.create_bucket("new", most).await.is_err());
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_without_a_service_leave_its_requests_to_others() {
    let folder = tempfile::tempdir().expect("a folder");
    let builder = |name: &str| Node::builder(folder.path().join(name)).http(ANY_PORT.into());
    let first = builder("first").service(&SCORES).service(&FLAT).start().await.expect("it starts");
    let join = |name| builder(name).join(first.addresses().peer.clone());
    let second = join("second").service(&SCORES).service(&FLAT).start().await.expect("it starts");
    let without = join("without").start().await.expect("it starts");
    let is_whole = || member(&first).layout().nodes().len() == 3 && !member(&first).layout().is_moving();
    wait_until("all nodes have their share", is_whole).await;
    let scores = first.create_bucket("scores", policy("scores")).await.expect("a bucket");
    let flat = first.create_bucket("flat", policy("flat")).await.expect("a bucket");
    let is_known = || second.bucket("flat").is_ok() && without.bucket("flat").is_ok();
    wait_until("all nodes know the buckets", is_known).await;
    let there = second.bucket("scores").expect("it exists");
    for score in 1..50 {
        let player = format!("player {score}");
        assert_eq!(scores.call(&SCORES, player.clone(), Request::Raise { score }).await, Ok(score));
        assert_eq!(there.call(&SCORES, player, Request::Best).await, Ok(score));
    }
    let refused = ask(without.http_address(), &post("/v1/services/scores/scores/ada", "\"Best\"")).await;
    assert!(refused.starts_with("HTTP/1.1 400") && refused.contains("it runs blobs, kv"), "{refused}");

    for key in 0..50 {
        let request = json!({ "key": key, "list": [null, -1.5, "text", { "deep": true }] });
        let response = flat.call(&FLAT, format!("key {key}"), request.clone()).await;
        assert_eq!(response, Ok(FlatResponse { rest: request, pairs: [((1, 2), 3)].into() }));
    }
    let shapeless = ask(first.http_address(), &post("/v1/services/flat/flat/a", "{}")).await;
    assert!(shapeless.contains("flat") && !shapeless.starts_with("HTTP/1.1 200"), "{shapeless}");
    for node in [&first, &second, &without] {
        let bucket = node.bucket("default").expect("it exists");
        assert_eq!(bucket.set("alive", "yes").await, Ok(()), "the node lives");
    }
    for node in [without, second, first] {
        node.shutdown().await.expect("it stops");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn command_with_one_wrong_argument_changes_no_key() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).redis(ANY_PORT.into()).service(&FRAGILE).start().await;
    let node = node.expect("it starts");
    node.create_bucket("fragile", policy("fragile")).await.expect("a bucket");
    let id = node.bucket_named("fragile").expect("it exists");
    let commands = format!(
        "SELECT {}\r\nFRAGILE.ALL {{t}}a 1 {{t}}b x\r\nDBSIZE\r\nFRAGILE.ALL {{t}}a 1 {{t}}b 2\r\nDBSIZE\r\nQUIT\r\n",
        id.0
    );
    let replies = ask(node.redis_address(), &commands).await;
    let expected = "+OK\r\n-ERR value is not an integer or out of range\r\n:0\r\n:1\r\n:2\r\n+OK\r\n";
    assert_eq!(replies, expected);
    node.shutdown().await.expect("it stops");
}
