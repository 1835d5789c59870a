//! Scans, queries on all partitions, publish/subscribe and events, in clusters of real nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use slipring::events::{MemberEvent, MemberEvents, Partition, PartitionEvent, PartitionEvents};
use slipring::prelude::*;
use slipring::scans::{KeyFilter, Scan};
use slipring_core::host::member;
use slipring_example_scores::{Request, SCORES};
use slipring_ring::Command;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const PATIENCE: Duration = Duration::from_secs(60);
const PARTITIONS: usize = 16;
const SHARDS: u8 = 4;
/// The buckets of the service for scores.
const BUCKETS: [&str; 2] = ["quorum", "strong"];

async fn patiently<T>(what: &str, work: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, work).await.expect(what)
}

async fn wait_until(condition: &str, is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    patiently(condition, waiting).await;
}

fn builder(folder: &Path, number: usize) -> Builder {
    Node::builder(folder.join(number.to_string()))
        .set("profile", "quorum")
        .set("partition_bits", PARTITIONS.ilog2())
        .service(&SCORES)
}

async fn join(folder: &Path, number: usize, first: &Node) -> Node {
    builder(folder, number).join(first.addresses().peer.clone()).start().await.expect("it joins")
}

/// Waits until these nodes are all members, know each other, and have their shares.
async fn settle(nodes: &[&Node]) {
    let is_spread = |node: &Node, name: &str| {
        let Some(id) = member(node).bucket_named(name) else { return true };
        let lists: Vec<_> =
            (0..100).map(|number| member(node).preference_list(id, &player(number))).collect();
        lists.iter().all(|replicas| replicas.len() == 3)
            && BTreeSet::from_iter(lists.concat()).len() == nodes.len()
    };
    let is_settled = |node: &&Node| {
        let layout = member(node).layout();
        layout.nodes().len() == nodes.len()
            && !layout.is_moving()
            && member(node).layout_group().voters.len() >= 3
            && is_spread(node, "default")
            && is_spread(node, "quorum")
            && member(node).serves()
            && nodes.iter().all(|other| member(node).is_connected(member(other).id()))
            && nodes.iter().all(|other| member(other).layout().epoch() == layout.epoch())
    };
    wait_until("the cluster is settled", || nodes.iter().all(is_settled)).await;
}

/// Three nodes with [`BUCKETS`].
async fn cluster(folder: &Path) -> [Node; 3] {
    let first = builder(folder, 0).start().await.expect("it starts");
    let second = join(folder, 1, &first).await;
    let third = join(folder, 2, &first).await;
    settle(&[&first, &second, &third]).await;
    let policies = [BucketPolicy::durable(), BucketPolicy::strong().with_shards(SHARDS)];
    for (name, policy) in BUCKETS.into_iter().zip(policies) {
        let policy = BucketPolicy { service: "scores".to_owned(), ..policy };
        first.create_bucket(name, policy).await.expect("a bucket");
    }
    settle(&[&first, &second, &third]).await;
    [first, second, third]
}

async fn stop(nodes: impl IntoIterator<Item = Node>) {
    let stops: JoinSet<_> = nodes.into_iter().map(Node::shutdown).collect();
    for stopped in stops.join_all().await {
        stopped.expect("it stops");
    }
}

fn bucket(node: &Node, name: &str) -> Bucket {
    node.bucket(name).expect("the bucket exists")
}

fn player(number: u64) -> Bytes {
    format!("player:{number}").into()
}

/// Repeats a request until it succeeds, because a new shard first elects its leader.
async fn insist(bucket: &Bucket, key: Bytes, request: Request) {
    let calling = async {
        while bucket.call(&SCORES, key.clone(), request.clone()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    patiently("the request succeeds", calling).await;
}

/// Gives each player its number as its score. Returns the keys and the scores, sorted.
async fn fill(bucket: &Bucket, players: u64) -> Vec<(Bytes, u64)> {
    let mut writes = JoinSet::new();
    for score in 1..=players {
        let bucket = bucket.clone();
        writes.spawn(async move {
            insist(&bucket, player(score), Request::Raise { score }).await;
            (player(score), score)
        });
    }
    sorted(writes.join_all().await)
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort();
    items
}

fn keys_of(scores: &[(Bytes, u64)]) -> Vec<Bytes> {
    scores.iter().map(|(key, _)| key.clone()).collect()
}

async fn rest_of(mut scan: Scan) -> Vec<Bytes> {
    let mut keys = Vec::new();
    while let Some(page) = scan.next_page().await.expect("a page") {
        keys.extend(page);
    }
    assert_eq!(scan.cursor(), None);
    sorted(keys)
}

async fn scanned(bucket: &Bucket, filter: KeyFilter) -> Vec<Bytes> {
    rest_of(bucket.scan(filter).expect("a scan")).await
}

async fn queried(bucket: &Bucket, filter: KeyFilter) -> Result<Vec<(Bytes, u64)>, Error> {
    let collect = |mut all: Vec<_>, key, score| {
        all.push((key, score));
        all
    };
    bucket.query(&SCORES, filter, Request::Best)?.fold(Vec::new(), collect).await.map(sorted)
}

fn counter(node: &Node, name: &str) -> u64 {
    let metrics = node.metrics();
    let prefix = format!("slipring_{name}_total ");
    metrics.lines().find_map(|line| line.strip_prefix(&prefix)).expect(name).parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_and_query_select_keys_and_read_them_in_batches() {
    let folder = tempfile::tempdir().expect("a folder");
    let nodes = cluster(folder.path()).await;
    for name in BUCKETS {
        let all = fill(&bucket(&nodes[0], name), 1_000).await;
        let scores = bucket(&nodes[1], name);
        let write = scores.query(&SCORES, KeyFilter::all(), Request::Forget);
        assert!(write.is_err_and(|error| error.kind == ErrorKind::Invalid));

        let counts = || ["request_groups", "requests_grouped"].map(|name| counter(&nodes[1], name));
        let before = counts();
        assert_eq!(queried(&scores, KeyFilter::all()).await.as_ref(), Ok(&all), "{name}");
        if name == "quorum" {
            // Each group is one round trip to one other replica.
            let round_trips = counts()[0] - before[0];
            let reads = counts()[1] - before[1];
            assert!(reads >= 900 && round_trips <= 100, "{reads} reads in {round_trips} round trips");
        }

        let those = |is_wanted: &dyn Fn(&Bytes) -> bool| -> Vec<(Bytes, u64)> {
            all.iter().filter(|(key, _)| is_wanted(key)).cloned().collect()
        };
        let partition = scores.partition_of(player(1)).expect("a partition");
        for (filter, expected) in [
            (KeyFilter::prefix("player:7"), those(&|key| key.starts_with(b"player:7"))),
            (KeyFilter::pattern("*:*[05]"), those(&|key| key.ends_with(b"0") || key.ends_with(b"5"))),
            (KeyFilter::all().within(partition), those(&|key| partition.contains(key))),
            (KeyFilter::prefix("{nobody}"), Vec::new()),
        ] {
            assert_eq!(scanned(&scores, filter.clone()).await, keys_of(&expected), "{name} {filter:?}");
            assert_eq!(queried(&scores, filter).await, Ok(expected), "{name}");
        }
    }

    let strings = bucket(&nodes[2], "default");
    assert!(strings.query(&SCORES, KeyFilter::all(), Request::Best).is_err(), "it has another service");
    for key in ["{a}1", "{a}2", "{b}1"] {
        strings.set(key, "value").await.expect("written");
    }
    assert_eq!(scanned(&strings, KeyFilter::prefix("{a}")).await, ["{a}1", "{a}2"]);
    assert!(strings.scan(KeyFilter::pattern("*".repeat(5_000))).is_err());
    assert!(strings.scan(KeyFilter::all()).expect("a scan").resume(u64::MAX).is_err());
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_and_query_return_each_key_once_while_nodes_join_and_stop() {
    let folder = tempfile::tempdir().expect("a folder");
    let [first, second, third] = cluster(folder.path()).await;
    let mut begun = Vec::new();
    for name in BUCKETS {
        let scores = bucket(&first, name);
        let all = fill(&scores, 2_500).await;
        let mut scan = scores.scan(KeyFilter::all()).expect("a scan");
        let page = scan.next_page().await.expect("a page").expect("there are keys");
        let cursor = scan.cursor().expect("one page is too small for all keys");
        let mut query = scores.query(&SCORES, KeyFilter::all(), Request::Best).expect("a query");
        let response = query.next().await.expect("a response").expect("there are keys");
        begun.push((name, all, page, cursor, query, response));
    }

    let fourth = join(folder.path(), 3, &first).await;
    for (name, all, ..) in &begun {
        assert_eq!(scanned(&bucket(&fourth, name), KeyFilter::all()).await, keys_of(all), "{name}");
    }
    settle(&[&first, &second, &third, &fourth]).await;
    stop([third]).await;

    for (name, all, mut keys, cursor, mut query, response) in begun {
        let elsewhere = bucket(&fourth, name).scan(KeyFilter::all()).expect("a scan");
        keys.extend(rest_of(elsewhere.resume(cursor).expect("it is a cursor")).await);
        assert_eq!(sorted(keys), keys_of(&all), "{name}");
        let mut responses = vec![response];
        while let Some(response) = query.next().await.expect("a quorum is left") {
            responses.push(response);
        }
        assert_eq!(sorted(responses), all, "{name}");
    }
    stop([first, second, fourth]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_needs_a_quorum_and_hides_what_one_replica_has_missed() {
    let folder = tempfile::tempdir().expect("a folder");
    let [first, second, third] = cluster(folder.path()).await;
    let scores = bucket(&first, "quorum");
    fill(&scores.with(CallOptions { write_acks: Some(3), ..CallOptions::default() }), 50).await;
    stop([third]).await;
    for score in 1..=25 {
        insist(&scores, player(score), Request::Forget).await;
        insist(&scores, player(score + 50), Request::Raise { score }).await;
    }

    // Hints repair the third node too, but usually later than this scan.
    let third = join(folder.path(), 2, &first).await;
    let expected = sorted((26..=75).map(player).collect());
    assert_eq!(scanned(&bucket(&third, "quorum"), KeyFilter::all()).await, expected);

    stop([second, third]).await;
    let impatient = CallOptions { deadline: Some(Duration::from_millis(100)), ..CallOptions::default() };
    let scores = scores.with(impatient);
    let mut scan = scores.scan(KeyFilter::all()).expect("a scan");
    let mut query = scores.query(&SCORES, KeyFilter::all(), Request::Best).expect("a query");
    // More calls than the query has parts, so that none of them can end it.
    for _ in 0..10 {
        assert_eq!(query.next().await.map_err(|error| error.kind), Err(ErrorKind::Unavailable));
    }
    assert_eq!(scan.next_page().await.map_err(|error| error.kind), Err(ErrorKind::Unavailable));
    assert_eq!(scan.cursor(), Some(0));
    let own_copy = scores.with(CallOptions { read_acks: Some(1), ..CallOptions::default() });
    assert_eq!(scanned(&own_copy, KeyFilter::all()).await, expected);
    stop([first]).await;
}

/// Sends an inline command, which may be empty, and checks the next bytes from the server.
async fn exchange(client: &mut TcpStream, command: &str, expected: &str) {
    client.write_all(command.as_bytes()).await.expect("it reads");
    let mut reply = vec![0; expected.len()];
    patiently("a reply", client.read_exact(&mut reply)).await.expect("it answers");
    assert_eq!(String::from_utf8_lossy(&reply), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_and_redis_clients_share_channels() {
    let folder = tempfile::tempdir().expect("a folder");
    let first = builder(folder.path(), 0).redis(([127, 0, 0, 1], 0).into()).start().await.expect("it starts");
    let second = join(folder.path(), 1, &first).await;
    let are_connected = || {
        member(&first).layout().nodes().len() == 2
            && member(&first).is_connected(member(&second).id())
            && member(&second).is_connected(member(&first).id())
    };
    wait_until("the nodes are connected", are_connected).await;
    let mut client = TcpStream::connect(first.redis_address().expect("a port")).await.expect("it serves");

    let mut channel = second.subscribe(["news.a"]).await.expect("a subscription");
    let mut pattern = second.subscribe_patterns(["news.*"]).await.expect("a subscription");
    exchange(&mut client, "PUBLISH news.a hello\r\n", ":2\r\n").await;
    for subscription in [&mut channel, &mut pattern] {
        let received = subscription.next().await.expect("it is fast").expect("the node runs");
        assert_eq!([received.channel, received.message], ["news.a", "hello"]);
    }
    drop(channel);
    exchange(&mut client, "PUBLISH news.a again\r\n", ":1\r\n").await;
    assert!(pattern.next().await.is_ok_and(|received| received.is_some()));

    exchange(&mut client, "SUBSCRIBE jobs\r\n", "*3\r\n$9\r\nsubscribe\r\n$4\r\njobs\r\n:1\r\n").await;
    assert_eq!(second.publish("jobs", "one").await, Ok(1));
    exchange(&mut client, "", "*3\r\n$7\r\nmessage\r\n$4\r\njobs\r\n$3\r\none\r\n").await;
    drop(client);

    let waiting = tokio::spawn(async move { pattern.next().await });
    stop([first, second]).await;
    assert_eq!(patiently("the subscription ends", waiting).await.expect("no panic"), Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_subscriber_gets_an_error() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = builder(folder.path(), 0).start().await.expect("it starts");
    assert!(node.subscribe([""; 0]).await.is_err());
    let mut slow = node.subscribe(["large"]).await.expect("a subscription");
    let message = Bytes::from(vec![0; 1 << 20]);
    let mut taken = 0;
    for _ in 0..40 {
        taken += node.publish("large", message.clone()).await.expect("it is sent");
    }
    assert!((1..=32).contains(&taken), "{taken} MiB were waiting");
    for _ in 0..2 {
        assert_eq!(slow.next().await.map_err(|error| error.kind), Err(ErrorKind::Overloaded));
    }
    stop([node]).await;
}

/// Takes events until one is `last`.
async fn members_until(events: &mut MemberEvents, last: MemberEvent) -> Vec<MemberEvent> {
    let mut seen = Vec::new();
    while !seen.contains(&last) {
        seen.extend(patiently("an event", events.next()).await.expect("the node runs"));
    }
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn member_events_begin_with_the_state_and_skip_what_has_passed() {
    use MemberEvent::{Down, Joined, Left, Up};

    let folder = tempfile::tempdir().expect("a folder");
    let first = builder(folder.path(), 0).start().await.expect("it starts");
    let mut fast = first.member_events();
    let mut slow = first.member_events();
    for events in [&mut fast, &mut slow] {
        assert_eq!(events.next().await, Some(vec![Joined(member(&first).id()), Up(member(&first).id())]));
    }

    let visitor = join(folder.path(), 1, &first).await;
    let id = member(&visitor).id();
    assert_eq!(members_until(&mut fast, Up(id)).await, [Joined(id), Up(id)]);
    visitor.leave().await.expect("it leaves");
    stop([visitor]).await;
    assert_eq!(members_until(&mut fast, Left(id)).await, [Down(id), Left(id)]);

    let second = join(folder.path(), 2, &first).await;
    let id = member(&second).id();
    assert_eq!(members_until(&mut slow, Up(id)).await, [Joined(id), Up(id)]);
    stop([second]).await;
    assert_eq!(members_until(&mut slow, Down(id)).await, [Down(id)]);
    stop([first]).await;
    assert_eq!(slow.next().await, None);
}

/// A program that keeps track of its partitions, and of whether it is their primary.
struct Worker {
    events: PartitionEvents,
    own: BTreeMap<Partition, bool>,
}

impl Worker {
    fn new(bucket: &Bucket) -> Self {
        Self { events: bucket.partition_events(), own: BTreeMap::new() }
    }

    fn apply(&mut self, events: Vec<PartitionEvent>) {
        for event in events {
            let is_in_order = match event {
                PartitionEvent::Gained(partition) => self.own.insert(partition, false).is_none(),
                PartitionEvent::Promoted(partition) => self.own.insert(partition, true) == Some(false),
                PartitionEvent::Demoted(partition) => self.own.insert(partition, false) == Some(true),
                PartitionEvent::Lost(partition) => self.own.remove(&partition) == Some(false),
                _ => false,
            };
            assert!(is_in_order, "{event:?}");
        }
    }

    async fn loses_all(mut self) {
        while let Some(events) = patiently("the events end", self.events.next()).await {
            self.apply(events);
        }
        assert!(self.own.is_empty());
    }
}

/// Takes events until the workers hold the given number of copies, and each of `count` partitions has exactly one primary.
async fn share(workers: &mut [Worker], count: usize, copies: usize) {
    let sharing = async {
        loop {
            for worker in workers.iter_mut() {
                if let Ok(events) =
                    tokio::time::timeout(Duration::from_millis(10), worker.events.next()).await
                {
                    worker.apply(events.expect("the node runs"));
                }
            }
            let held: Vec<_> = workers.iter().flat_map(|worker| &worker.own).collect();
            let led: Vec<_> =
                held.iter().filter(|(_, leads)| **leads).map(|(partition, _)| *partition).collect();
            if held.len() == copies && led.len() == count && BTreeSet::from_iter(led).len() == count {
                return;
            }
        }
    };
    patiently("each partition has one primary", sharing).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_partition_has_one_primary_while_nodes_join_and_stop() {
    let folder = tempfile::tempdir().expect("a folder");
    let [first, second, third] = cluster(folder.path()).await;
    let mut teams = Vec::new();
    for (name, count) in BUCKETS.into_iter().zip([PARTITIONS, SHARDS.into()]) {
        let mut workers = Vec::from([&first, &second, &third].map(|node| Worker::new(&bucket(node, name))));
        share(&mut workers, count, 3 * count).await;
        teams.push((name, count, workers));
    }

    let fourth = join(folder.path(), 3, &first).await;
    settle(&[&first, &second, &third, &fourth]).await;
    for (name, count, workers) in &mut teams {
        workers.push(Worker::new(&bucket(&fourth, name)));
        share(workers, *count, 3 * *count).await;
    }
    let id = member(&first).bucket_named("quorum").expect("it exists");
    for key in (0..100).map(player) {
        let partition = bucket(&first, "quorum").partition_of(&key).expect("a partition");
        let replicas = member(&first).preference_list(id, &key);
        for (node, worker) in [&first, &second, &third, &fourth].into_iter().zip(&teams[0].2) {
            assert_eq!(worker.own.contains_key(&partition), replicas.contains(&member(node).id()));
        }
    }

    stop([fourth]).await;
    for (_, count, workers) in &mut teams {
        let stopped = workers.pop().expect("there are four");
        let copies = 3 * *count - stopped.own.len();
        stopped.loses_all().await;
        share(workers, *count, copies).await;
    }

    let scores = bucket(&first, "quorum");
    let worker = teams.swap_remove(0).2.swap_remove(0);
    let name = "quorum".parse().expect("a name");
    member(&first).propose(Command::DeleteBucket { name }).await.expect("it is deleted");
    worker.loses_all().await;
    assert!(scores.partition_of("key").is_err());
    stop([first, second, third]).await;
}
