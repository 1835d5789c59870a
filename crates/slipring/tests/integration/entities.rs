//! Entities: their calls, alarms and outboxes, and bad input.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use slipring::entity::{Entities, EntityRequest, EntityService};
use slipring::prelude::*;
use slipring::scans::KeyFilter;

use crate::services::own_bucket::ask_grpc;
use crate::services::{ask, post};

type Outcome = Result<(), Box<dyn std::error::Error>>;

const PATIENCE: Duration = Duration::from_secs(60);
const CENTURY_MS: i64 = 100 * 365 * 86_400_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Probe {
    wakes: u32,
    on_wake: OnWake,
    text: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
enum OnWake {
    #[default]
    Report,
    Panic,
    Repeat,
    Delete,
}

#[derive(Clone, Serialize, Deserialize)]
enum Command {
    Arm { in_ms: i64, on_wake: OnWake },
    Mend,
    Cancel,
    Enqueue { queue: String, bodies: Vec<String> },
    Write(String),
}

impl Entity for Probe {
    const NAME: &'static str = "probes";
    const STATE_BYTES_MAX: usize = 200_000;
    type Query = ();
    type Answer = Self;
    type Command = Command;
    type Reply = Option<SystemTime>;

    fn read(&self, (): ()) -> Self {
        self.clone()
    }

    fn write(&mut self, command: Command, context: &mut EntityContext) -> Option<SystemTime> {
        match command {
            Command::Arm { in_ms, on_wake } => {
                let time = Duration::from_millis(in_ms.unsigned_abs());
                context.wake_at(if in_ms < 0 { context.now() - time } else { context.now() + time });
                self.on_wake = on_wake;
            }
            Command::Mend => self.on_wake = OnWake::Report,
            Command::Cancel => context.cancel_alarm(),
            Command::Enqueue { queue, bodies } => {
                self.text.push('+');
                for body in bodies {
                    context.enqueue(&queue, body);
                }
            }
            Command::Write(text) => {
                context.publish("written", text.len().to_string());
                self.text = text;
            }
        }
        context.alarm()
    }

    fn wake(&mut self, context: &mut EntityContext) {
        self.wakes += 1;
        if self.on_wake == OnWake::Repeat {
            return context.wake_at(context.now());
        }
        context.enqueue("woken", context.key().clone());
        assert!(self.on_wake != OnWake::Panic, "this alarm panics on purpose");
        if self.on_wake == OnWake::Delete {
            context.delete();
        }
    }
}

async fn start() -> Result<(Node, Entities<Probe>), Box<dyn std::error::Error>> {
    let node = Node::in_memory().entity::<Probe>().serve_http(([127, 0, 0, 1], 0).into()).start().await?;
    let probes = node.entities().await?;
    Ok((node, probes))
}

fn arm(in_ms: i64, on_wake: OnWake) -> Command {
    Command::Arm { in_ms, on_wake }
}

async fn until(condition: &str, is_so: impl AsyncFn() -> bool) {
    let waiting = async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(tokio::time::timeout(PATIENCE, waiting).await.is_ok(), "waited in vain until {condition}");
}

/// Takes `count` messages out of a queue.
async fn take(node: &Node, queue: &str, count: usize) -> Result<Vec<String>, Error> {
    let queue = node.queue(queue).await?;
    let mut bodies = Vec::new();
    while bodies.len() < count {
        let messages = queue.receive(128, PATIENCE, PATIENCE).await?;
        assert!(!messages.is_empty(), "only {} of {count} messages have arrived", bodies.len());
        bodies.extend(messages.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()));
        queue.acknowledge(messages.into_iter().map(|message| message.receipt)).await?;
    }
    Ok(bodies)
}

/// Puts the bucket `copy` in the place of the entities' own.
async fn enable_copy(node: &Node) -> Outcome {
    let member = slipring_core::host::member(node);
    member.propose(slipring_ring::Command::DeleteBucket { name: Probe::NAME.parse()? }).await?;
    let copy = member.bucket_named("copy").ok_or("no bucket")?;
    Ok(slipring_node::BucketLabels(member).rename(copy, Probe::NAME.parse()?).await?)
}

fn metric(node: &Node, name: &str) -> u64 {
    let prefix = format!("slipring_{name}_total ");
    node.metrics()
        .lines()
        .find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
        .expect("the metric exists")
}

#[tokio::test(flavor = "multi_thread")]
async fn only_due_alarms_run_and_deletion_leaves_no_key() -> Outcome {
    let (node, probes) = start().await?;
    let far = probes.write("in a century", arm(CENTURY_MS, OnWake::Report)).await?;
    probes.write("cancelled", arm(CENTURY_MS, OnWake::Report)).await?;
    assert_eq!(probes.write("cancelled", Command::Cancel).await?, None);
    probes.write("past", arm(-CENTURY_MS, OnWake::Report)).await?;
    assert_eq!(take(&node, "woken", 1).await?, ["past"]);
    probes.write("moved", arm(CENTURY_MS, OnWake::Report)).await?;
    let due = probes.write("moved", arm(300, OnWake::Delete)).await?;
    assert_eq!(take(&node, "woken", 1).await?, ["moved"]);
    assert!(Some(SystemTime::now() + Duration::from_millis(5)) >= due);
    until("only two keys are left", async || {
        let mut scan = probes.bucket().scan(KeyFilter::all()).expect("a scan");
        let mut keys = Vec::new();
        while let Some(page) = scan.next_page().await.expect("a page") {
            keys.extend(page);
        }
        keys.sort();
        keys == ["in a century", "past"]
    })
    .await;
    assert_eq!(probes.write("in a century", Command::Mend).await?, far);
    assert_eq!(metric(&node, "alarms"), 2);
    Ok(node.shutdown().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_alarms_back_off_while_other_keys_go_on() -> Outcome {
    let (node, probes) = start().await?;
    let began = std::time::Instant::now();
    probes.write("panics", arm(0, OnWake::Panic)).await?;
    until("the panic repeats", async || metric(&node, "alarm_backoffs") >= 3).await;
    probes.write("repeats", arm(0, OnWake::Repeat)).await?;
    probes.write("good", arm(1_500, OnWake::Report)).await?;
    assert_eq!(take(&node, "woken", 1).await?, ["good"]);
    let repeats = u64::from(probes.read("repeats", ()).await?.wakes);
    assert!((2..12 + began.elapsed().as_secs()).contains(&repeats), "{repeats}");
    assert_eq!(probes.read("panics", ()).await?.wakes, 0);
    probes.write("panics", Command::Mend).await?;
    assert_eq!(take(&node, "woken", 1).await?, ["panics"]);
    assert_eq!(probes.read("panics", ()).await?.wakes, 1);
    Ok(node.shutdown().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_wait_in_order_for_a_full_queue() -> Outcome {
    let (node, probes) = start().await?;
    // A queue is full by the counters in its header, and a real one has 450,000 messages.
    let jobs = node.queue("jobs").await?;
    node.bucket("queues")?.call(&Blocker, "jobs", true).await?;
    let bodies: Vec<String> = (0..1_000).map(|number| number.to_string()).collect();
    let enqueue = |queue: &str, bodies: &[String]| Command::Enqueue {
        queue: queue.to_owned(),
        bodies: bodies.to_vec(),
    };
    probes.write("sender", enqueue("jobs", &bodies)).await?;
    until("the delivery has failed twice", async || metric(&node, "outbox_backoffs") >= 2).await;

    let error = probes.write("sender", enqueue("jobs", &bodies)).await.expect_err("the outbox is full");
    assert_eq!(error.kind, ErrorKind::Overloaded, "{error}");
    assert_eq!(probes.read("sender", ()).await?.text, "+");
    probes.write("sender", arm(0, OnWake::Report)).await?;
    assert_eq!(take(&node, "woken", 1).await?, ["sender"], "its alarm and its other queues go on");
    for (queue, body) in [("", String::new()), ("jobs", "x".repeat(200_000))] {
        let error = probes.write("other", enqueue(queue, &[body])).await.expect_err("it could never arrive");
        assert_eq!(error.kind, ErrorKind::Invalid, "{error}");
    }

    node.bucket("queues")?.call(&Blocker, "jobs", false).await?;
    assert_eq!(take(&node, "jobs", bodies.len()).await?, bodies);
    assert_eq!(jobs.stats().await?.sent, 1_000);
    Ok(node.shutdown().await?)
}

/// Writes the header of a queue that has no room, or deletes it.
struct Blocker;

impl Service for Blocker {
    type Request = bool;
    type Response = ();
    const NAME: &'static str = "queue";

    fn access(&self, _: &bool) -> Access {
        Access::ReadModifyWrite
    }

    fn execute(&self, _: &Context, is_full: bool, cells: &mut Cells<'_>) {
        let counters = [u64::from(u32::MAX), 0, 0, 0, 0].map(u64::to_be_bytes);
        match is_full {
            true => {
                cells.put_queue_header([slipring_service::QUEUE_MARK, counters.as_flattened()].concat(), None)
            }
            false => cells.clear(),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_committed_writes_publish() -> Outcome {
    let (node, probes) = start().await?;
    let mut written = node.subscribe(["written"]).await?;
    probes.write("key", Command::Write("x".repeat(100_000))).await?;
    let error = probes.write("key", Command::Write("x".repeat(200_000))).await.expect_err("it is too large");
    assert!(error.kind == ErrorKind::Invalid && error.message.contains("STATE_BYTES_MAX"), "{error}");
    assert_eq!(probes.read("key", ()).await?.text.len(), 100_000);
    probes.write("key", Command::Write("x".to_owned())).await?;
    for length in ["100000", "1"] {
        let received = tokio::time::timeout(PATIENCE, written.next()).await??;
        assert_eq!(received.map(|received| received.message), Some(length.into()));
    }
    Ok(node.shutdown().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_of_a_transaction_across_shards_send_distinct_messages() -> Outcome {
    let node = Node::in_memory().entity::<Probe>().start().await?;
    let bucket =
        node.create_bucket("probes", BucketPolicy::strong().with_service("probes").with_shards(4)).await?;
    // The tags are in different shards.
    let keys = ["{a}", "{a}", "{b}"];
    assert_ne!(bucket.partition_of("{a}")?, bucket.partition_of("{b}")?);
    for _ in 0..2 {
        let mut transaction = bucket.transaction();
        let calls = keys.map(|key| {
            let command = Command::Enqueue { queue: "jobs".to_owned(), bodies: vec![key.to_owned()] };
            transaction.add(EntityService::<Probe>::get(), key.into(), EntityRequest::Write(command))
        });
        transaction.run();
        for call in calls {
            call.await?;
        }
        let mut bodies = take(&node, "jobs", keys.len()).await?;
        bodies.sort();
        assert_eq!(bodies, keys);
    }
    Ok(node.shutdown().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn small_change_of_a_large_state_logs_little_and_any_size_follows_any_other() -> Outcome {
    let folder = tempfile::tempdir()?;
    let mut random = fastrand::Rng::with_seed(1);
    let text: String = std::iter::repeat_with(|| random.alphanumeric()).take(190_000).collect();
    let node = Node::builder(folder.path()).entity::<Probe>().start().await?;
    let probes = node.entities::<Probe>().await?;
    for range in [0..190_000, 5..100_000, 0..10, 50_000..70_000, 0..0, 0..190_000] {
        probes.write("ada", Command::Write(text[range.clone()].to_owned())).await?;
        assert_eq!(probes.read("ada", ()).await?.text, text[range]);
    }
    let logged = metric(&node, "shard_entry_bytes");
    probes.write("ada", arm(0, OnWake::Report)).await?;
    assert_eq!(take(&node, "woken", 1).await?, ["ada"]);
    assert!(metric(&node, "shard_entry_bytes") - logged < 20_000);
    drop(probes);
    node.shutdown().await?;

    let node = Node::builder(folder.path()).entity::<Probe>().start().await?;
    let probes = node.entities::<Probe>().await?;
    assert_eq!(
        probes.read("ada", ()).await?,
        Probe { wakes: 1, on_wake: OnWake::Report, text: text.clone() }
    );
    probes.write("ada", arm(0, OnWake::Delete)).await?;
    until("it is deleted", async || probes.read("ada", ()).await == Ok(Probe::default())).await;
    probes.write("ada", Command::Write(text[..30_000].to_owned())).await?;
    assert_eq!(probes.read("ada", ()).await?.text, text[..30_000]);
    Ok(node.shutdown().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn http_and_grpc_reach_entities_whose_bucket_is_strong_and_splits() -> Outcome {
    let (node, _) = start().await?;
    let call =
        async |body: &str| ask(node.http_address(), &post("/v1/services/probes/probes/ada", body)).await;
    let written = call(r#"{"write":{"Write":"hello"}}"#).await;
    assert!(written.ends_with(r#"{"reply":null}"#), "{written}");
    let read = call(r#"{"read":null}"#).await;
    assert!(read.ends_with(r#"{"answer":{"wakes":0,"on_wake":"Report","text":"hello"}}"#), "{read}");
    let rejected = call(r#"{"write":{"Enqueue":{"queue":"","bodies":[""]}}}"#).await;
    assert!(rejected.starts_with("HTTP/1.1 400") && rejected.contains("name of a queue"), "{rejected}");
    let by_grpc = ask_grpc(&node, "probes", "", r#"{"write":"Mend"}"#).await;
    assert_eq!(by_grpc.as_deref(), Ok(r#"{"reply":null}"#));
    let member = slipring_core::host::member(&node);
    let bucket = member.bucket_named("probes").ok_or("no bucket")?;
    assert!(member.layout().shard_bytes(bucket).is_some());
    Ok(node.shutdown().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn alarms_rest_in_another_bucket_until_it_gets_the_own_name() -> Outcome {
    let (node, probes) = start().await?;
    let copy = node.create_bucket("copy", BucketPolicy::strong().with_service("probes")).await?;
    copy.call(EntityService::<Probe>::get(), "copied", EntityRequest::Write(arm(0, OnWake::Report))).await?;
    probes.write("own", arm(500, OnWake::Report)).await?;
    assert_eq!(take(&node, "woken", 1).await?, ["own"]);
    assert_eq!(metric(&node, "alarms"), 1);
    enable_copy(&node).await?;
    assert_eq!(take(&node, "woken", 1).await?, ["copied"]);
    Ok(node.shutdown().await?)
}

/// A version of [`Probe`] that cannot read its state.
#[derive(Default, Serialize, Deserialize)]
struct Broken {
    missing: u32,
}

impl Entity for Broken {
    const NAME: &'static str = Probe::NAME;
    type Query = ();
    type Answer = ();
    type Command = ();
    type Reply = ();

    fn read(&self, (): ()) {}

    fn write(&mut self, (): (), _: &mut EntityContext) {
        self.missing += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn state_and_alarm_outlast_a_program_that_cannot_decode_them() -> Outcome {
    let folder = tempfile::tempdir()?;
    let node = Node::builder(folder.path()).entity::<Probe>().start().await?;
    let probes = node.entities::<Probe>().await?;
    probes.write("ada", Command::Write("kept".to_owned())).await?;
    probes.write("ada", arm(0, OnWake::Repeat)).await?;
    drop(probes);
    node.shutdown().await?;

    let node = Node::builder(folder.path()).entity::<Broken>().start().await?;
    let error = node.entities::<Broken>().await?.write("ada", ()).await.expect_err("it cannot decode");
    assert!(
        error.kind == ErrorKind::Internal && error.message.contains("missing field `missing`"),
        "{error}"
    );
    until("the alarm has failed", async || metric(&node, "alarm_backoffs") > 0).await;
    assert_eq!(metric(&node, "alarms"), 0);
    node.shutdown().await?;

    let node = Node::builder(folder.path()).entity::<Probe>().start().await?;
    let probes = node.entities::<Probe>().await?;
    probes.write("ada", Command::Mend).await?;
    probes.write("ada", arm(0, OnWake::Report)).await?;
    assert_eq!(take(&node, "woken", 1).await?, ["ada"]);
    assert_eq!(probes.read("ada", ()).await?.text, "kept");
    Ok(node.shutdown().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn alarms_beyond_the_memory_of_the_schedule_run_too() -> Outcome {
    // These keys have 40 MB, and a schedule at most 32 MiB.
    const KEYS: usize = 10_000;
    let node = Node::in_memory().entity::<Probe>().set("request_timeout_ms", 30_000).start().await?;
    node.entities::<Probe>().await?;
    let key = |number: usize| format!("{number:04000}");
    let mut tasks = tokio::task::JoinSet::new();
    // No alarm runs in this bucket yet, so all are due at once when it is renamed.
    let copy = node.create_bucket("copy", BucketPolicy::strong().with_service("probes")).await?;
    for task in 0..50 {
        let copy = copy.clone();
        tasks.spawn(async move {
            for number in (task..KEYS).step_by(50) {
                let request = EntityRequest::Write(arm(0, OnWake::Delete));
                copy.call(EntityService::<Probe>::get(), key(number), request).await?;
            }
            Ok::<_, Error>(())
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
    enable_copy(&node).await?;
    let mut woken = take(&node, "woken", KEYS).await?;
    woken.sort();
    assert!(woken.into_iter().eq((0..KEYS).map(key)));
    Ok(node.shutdown().await?)
}
