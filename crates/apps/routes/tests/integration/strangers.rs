//! Every message that there is, with a valid body, from nodes that are no members and from members in every state, to real
//! nodes over real connections: nothing changes, no node ends, and every directory can be used again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_apps::KV;
use slipring_apps::kv;
use slipring_discovery::StaticSeeds;
use slipring_model::{BucketId, ClusterId, ErrorKind, NodeId, Position, Room, Signature, StorageId};
use slipring_node::{CallOptions, Node, Settings};
use slipring_ring::{Addresses, Change, Command, NodeChange, NodeState};
use slipring_security::Credentials;
use slipring_service::Service;
use slipring_storage::faults::FaultyFile;
use slipring_storage::{MemoryEngine, MetaStore};
use slipring_transport::{Identity, Inbox, NodeKey, TlsTransport, Transport, tcp};
use slipring_wire::{
    self as wire, Clear, Count, Differences, Digest, Digests, Execute, ExecuteMany, Fetch, Hello, Keys,
    Members, MergeCleared, Message, PROTOCOL_VERSIONS, Packed, Page, Publish, Pull, Reply, Request, Scan,
    StartProof, Store, StoreRooms, Subscribed, Topic, TopicKind,
};
use tokio::net::TcpListener;

const PATIENCE: Duration = Duration::from_secs(30);
const BUCKET: BucketId = BucketId(0);
const KEYS: usize = 20;
/// The ids of requests that a node has under way begin with its incarnation.
const IDS_GUESSED: u64 = 400;

/// The parts of a node that outlive its process.
struct Home {
    meta: MetaStore,
    disk: Arc<MemoryEngine>,
    address: String,
}

impl Home {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound").to_string();
        let meta = MetaStore::with_backend(FaultyFile::new()).expect("a new file");
        Self { meta, disk: Arc::new(MemoryEngine::new()), address }
    }

    async fn bind(&self) -> TcpListener {
        let began = Instant::now();
        loop {
            match TcpListener::bind(&self.address).await {
                Ok(listener) => return listener,
                Err(error) => assert!(began.elapsed() < PATIENCE, "{}: {error}", self.address),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn start(&self, join: Option<&Self>, spare: bool) -> Node {
        let listener = self.bind().await;
        let addresses = Addresses { peer: self.address.clone(), ..Addresses::default() };
        let settings = Settings { partition_bits: 4, spare, ..Settings::default() };
        let builder = Node::builder(
            settings,
            self.meta.clone(),
            self.disk.clone(),
            addresses,
            Box::new(move |identity, inbox| {
                let settings = slipring_transport::Settings::default();
                Ok(Arc::new(TlsTransport::start(settings, tcp(listener), identity, inbox)))
            }),
        );
        let seeds = StaticSeeds::new(join.map(|home| home.address.clone())).expect("an address");
        builder.service(&KV).join(seeds).start().await.expect("it starts")
    }

    fn key(&self) -> Arc<NodeKey> {
        let seed = self.meta.get("identity/key").expect("readable").expect("it has begun");
        Arc::new(NodeKey::from_seed(&seed).expect("32 bytes"))
    }
}

async fn wait_until(condition: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !is_so().await {
        assert!(began.elapsed() < PATIENCE, "waited in vain until {condition}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Ignores all responses.
struct Deaf;

impl Inbox for Deaf {
    fn connected(&self, _: &Hello) {}

    fn disconnected(&self, _: NodeId, _: BTreeSet<u64>) {}

    fn messages(&self, _: NodeId, messages: &mut dyn Iterator<Item = Message>) {
        messages.for_each(drop);
    }

    fn asked(&self, _: &Hello, _: Request) -> BoxFuture<'static, Reply> {
        Box::pin(std::future::ready(Reply::RolledBack))
    }
}

/// Answers requests with `Removed`, from one node or from all nodes.
#[derive(Default)]
struct Liar {
    transport: OnceLock<Arc<TlsTransport>>,
    victim: NodeId,
    lies_to_all: AtomicBool,
}

impl Inbox for Liar {
    fn connected(&self, _: &Hello) {}

    fn disconnected(&self, _: NodeId, _: BTreeSet<u64>) {}

    fn messages(&self, from: NodeId, messages: &mut dyn Iterator<Item = Message>) {
        let messages = Vec::from_iter(messages);
        let Some(transport) = self.transport.get() else { return };
        if from != self.victim && !self.lies_to_all.load(Ordering::Acquire) {
            return;
        }
        for message in messages {
            if let Message::Request { id, .. } = message {
                // A connection that has ended takes nothing.
                let _ = transport.send(from, Message::Reply { id, reply: Reply::Removed });
            }
        }
    }

    fn asked(&self, _: &Hello, _: Request) -> BoxFuture<'static, Reply> {
        Box::pin(std::future::ready(Reply::Removed))
    }
}

/// One that speaks under the id `claimed`, with a key.
struct Speaker {
    transport: TlsTransport,
}

/// Connects under the id `claimed`, with a key and a start.
async fn speak(
    cluster: ClusterId,
    claimed: NodeId,
    (key, start): (Arc<NodeKey>, (u64, u64)),
    inbox: Arc<dyn Inbox>,
) -> TlsTransport {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let peer_address = listener.local_addr().expect("it is bound").to_string();
    let hello = Hello {
        versions: PROTOCOL_VERSIONS,
        cluster: Some(cluster),
        node: claimed,
        storage: StorageId::default(),
        incarnation: start.0,
        boot: start.1,
        peer_address,
        is_question: false,
        redis_cluster_address: String::new(),
    };
    let settings = slipring_transport::Settings::default();
    let identity = Identity { hello, credentials: Arc::new(Credentials::new(key.seed().clone(), None)) };
    TlsTransport::start(settings, tcp(listener), identity, inbox)
}

impl Speaker {
    async fn new(cluster: ClusterId, claimed: NodeId, key: Arc<NodeKey>, start: (u64, u64)) -> Self {
        Self { transport: speak(cluster, claimed, (key, start), Arc::new(Deaf)).await }
    }

    /// Says all of it to each node, over a connection where it gets one, and as questions.
    async fn say(&self, nodes: &[(&Home, &Node)], messages: impl Fn(&Node) -> Vec<Message>, is_heard: bool) {
        let peers = nodes.iter().map(|(home, node)| (node.id(), home.address.clone()));
        self.transport.set_peers(peers.collect::<BTreeMap<_, _>>());
        for (home, node) in nodes {
            if is_heard {
                wait_until("it is connected", async || self.transport.is_connected(node.id())).await;
            }
            for message in messages(node) {
                let question = match &message {
                    Message::Request { request, .. } if !matches!(request, Request::Join(_)) => {
                        Some(request.clone())
                    }
                    _ => None,
                };
                // A connection that is refused, or that was ended, takes nothing.
                let _ = self.transport.send(node.id(), message);
                if let Some(question) = question {
                    let asked = self.transport.ask(home.address.clone(), question, Duration::from_secs(2));
                    assert!(!matches!(
                        asked.await,
                        Ok((_, Reply::Executed(_) | Reply::ExecutedMany(_) | Reply::Stored | Reply::Page(_)))
                    ));
                }
            }
        }
        // The answer to a later request shows that all queued messages were handled.
        tokio::time::sleep(Duration::from_millis(100)).await;
        self.transport.shutdown();
    }
}

fn set(value: &'static str) -> kv::Request {
    kv::Request::set(Bytes::from_static(value.as_bytes()))
}

/// Messages that would change data if the node accepted them.
fn changes() -> Vec<Request> {
    let (bucket, key) = (BUCKET, Bytes::from_static(b"key-0"));
    let mut request = Vec::new();
    KV.encode_request(&set("forged"), &mut request).expect("plain data");
    let request = Bytes::from(request);
    let (read_acks, write_acks, deadline_ms) = (0, 0, 500);
    let requests = Packed::of([[key.as_ref(), &request]; 2].into_iter());
    vec![
        Request::Store(Store { bucket, epoch: u64::MAX, key: key.clone(), cell: Bytes::new() }),
        Request::Store(Store { bucket, epoch: 1, key: key.clone(), cell: Bytes::new() }),
        Request::Overwrite(Store { bucket, epoch: 1, key: key.clone(), cell: Bytes::new() }),
        Request::Clear(Clear { bucket, from: Position(0), to: Position(u64::MAX), deadline: None }),
        Request::MergeCleared(MergeCleared {
            bucket,
            epoch: 1,
            from: Position(0),
            to: Position(u64::MAX),
            cells: Vec::new(),
        }),
        Request::Invalidate(wire::Invalidate { bucket, keys: vec![key.clone()] }),
        Request::Restore(Box::new(wire::Restore(wire::LostValue {
            bucket,
            name: key.clone(),
            ..Default::default()
        }))),
        Request::Execute(Execute {
            deadline: None,
            bucket,
            epoch: 1,
            read_acks,
            write_acks,
            deadline_ms,
            key,
            request,
            is_transaction: false,
        }),
        Request::TransactMany(ExecuteMany {
            bucket,
            epoch: 1,
            deadline_ms,
            requests: requests.clone(),
            deadline: None,
        }),
        Request::ExecuteMany(ExecuteMany { bucket, epoch: 1, deadline_ms, requests, deadline: None }),
    ]
}

/// Every other request.
fn questions() -> Vec<Request> {
    let (bucket, epoch, key) = (BUCKET, u64::MAX, Bytes::from_static(b"key-0"));
    let (from, to, partitions) = (Position(0), Position(u64::MAX), vec![0, 1]);
    let entries = vec![(key.clone(), 1)];
    let topic = Topic { kind: TopicKind::Channel, name: key.clone() };
    let words = Bytes::from_static(
        b"\x01{\"lineage\":[],\"call\":{\"Propose\":{\"command\":\"Revert\",\"deadline_ms\":9}}}",
    );
    vec![
        Request::Fetch(Fetch { bucket, epoch, key: key.clone(), more: Default::default() }),
        Request::Digest(Digest { bucket, epoch, key, more: Default::default() }),
        Request::DigestScopes(wire::DigestMany {
            bucket,
            epoch,
            keys: wire::Packed::of([[&b"\xff"[..]]].into_iter()),
        }),
        Request::Scan(Scan { bucket, from, to, limit: 9 }),
        Request::Count(Count { bucket, bits: 4, partitions, is_ending: false }),
        Request::Digests(Digests { bucket, from, to: Position(9), entries: entries.clone() }),
        Request::Pull(Pull { bucket, epoch, from, to: Position(9), entries }),
        Request::Sums(wire::Sums { bucket, ranges: vec![(from, to), (to, from)] }),
        Request::Survey(wire::Survey { epoch, plausible: Default::default(), syncs: true }),
        Request::Confirm(wire::Confirm { epoch, bucket, peers: Vec::new() }),
        Request::CompareClusters(wire::CompareClusters { epoch, bucket, clusters: vec![7] }),
        Request::Inspect(wire::Inspect { bucket, name: topic.name.clone() }),
        Request::ListConflicts(wire::ListConflicts { limit: u32::MAX, ..Default::default() }),
        Request::SampleKeys(wire::SampleKeys),
        Request::MeasureKeys(wire::MeasureKeys { bucket, from }),
        Request::Claim(wire::Claim { bucket, epoch: 0, bits: 0, partition: 0, ticket: 1 }),
        Request::Layout(words),
        Request::Join(Bytes::from_static(b"{}")),
        Request::Introduce(Bytes::from_static(b"{}")),
        Request::Status,
        Request::Goodbye,
        Request::Moves,
        Request::Members,
        Request::Clock,
        Request::AgreedTime,
        Request::Gossip(Bytes::from_static(b"datagram")),
        Request::Room(StoreRooms { disk: Room::Ample, memory: Room::Ample }),
        Request::SubscriberCounts(wire::SubscriberCounts { is_first: true, counts: Vec::new() }),
        Request::SkipEvents(wire::SkipEvents { for_ms: 9 }),
        Request::Publish(Publish { topic: topic.clone(), message: topic.name.clone() }),
        Request::Subscribed(Subscribed { kind: topic.kind, names: vec![topic.name] }),
    ]
}

/// A claim that the node has started since.
fn claim(node: &Node) -> Request {
    let storage = node.layout().nodes().get(&node.id()).map(|entry| entry.storage).unwrap_or_default();
    Request::LaterStart(StartProof {
        storage,
        incarnation: node.incarnation() + 1,
        boot: 1,
        signature: Signature([7; 64]),
    })
}

fn replies() -> Vec<Reply> {
    let bytes = Bytes::from_static(b"bytes");
    vec![
        Reply::RolledBack,
        Reply::Removed,
        Reply::Stored,
        Reply::Cell(None),
        Reply::Digest(None),
        Reply::Executed(bytes.clone()),
        Reply::ExecutedMany(vec![Ok(bytes.clone()); 2]),
        Reply::ExecutedOne { index: 0, response: bytes.clone() },
        Reply::Keys(Keys { keys: vec![bytes.clone()], next: None }),
        Reply::Count(9),
        Reply::Digests(Differences { missing: vec![bytes.clone()], cells: Vec::new(), next: None }),
        Reply::Layout(bytes.clone()),
        Reply::Joined(bytes.clone()),
        Reply::Status(bytes.clone()),
        Reply::Done,
        Reply::Failed { kind: ErrorKind::Invalid, message: "no".to_owned() },
        Reply::Stale { epoch: u64::MAX },
        Reply::Page(Page { cells: Vec::new(), next: None }),
        Reply::TakenOver(vec![(0, 0, 0)]),
        Reply::Introduced(bytes.clone()),
        Reply::Clock { wall_us: u64::MAX, uptime: None },
        Reply::Overtaken { cell: bytes.clone() },
        Reply::Subscribed(vec![(bytes, 1)]),
        Reply::Members(Members { epoch: u64::MAX, nodes: vec![(NodeId([9; 32]), "127.0.0.1:1".to_owned())] }),
    ]
}

/// Replies with the ids of possible active requests, and without an id.
fn unasked(node: &Node) -> impl Iterator<Item = Message> {
    let first = node.incarnation() << 40;
    let ids = std::iter::once(0).chain(first + 1..first + IDS_GUESSED);
    let replies = replies();
    ids.flat_map(move |id| {
        let count = if id == 0 { replies.len() } else { 2 };
        let start = id as usize % replies.len();
        let chosen: Vec<Reply> = replies.iter().cycle().skip(start).take(count).cloned().collect();
        chosen.into_iter().map(move |reply| Message::Reply { id, reply })
    })
}

fn requested(requests: impl IntoIterator<Item = Request>) -> impl Iterator<Item = Message> {
    (1..).zip(requests).map(|(id, request)| Message::request(id, request))
}

fn everything(node: &Node) -> Vec<Message> {
    let requests = changes().into_iter().chain(questions()).chain([claim(node)]);
    unasked(node).chain(requested(requests)).collect()
}

/// Messages of a member that change nothing. A guessed id may be one that the node has asked, and then a claim counts.
fn harmless(node: &Node) -> Vec<Message> {
    let is_read = |request: &Request| !matches!(request, Request::Layout(_));
    let requests = questions().into_iter().filter(is_read).chain([claim(node)]);
    let is_claim = |message: &Message| {
        matches!(message, Message::Reply { id: 1.., reply: Reply::Removed | Reply::RolledBack })
    };
    unasked(node).filter(|message| !is_claim(message)).chain(requested(requests)).collect()
}

async fn call(node: &Node, key: Bytes, request: kv::Request) -> kv::Response {
    node.call(&KV, BUCKET, key, request, CallOptions::default()).await.expect("a quorum serves")
}

struct Cluster {
    homes: Vec<Home>,
    nodes: Vec<Node>,
    id: ClusterId,
}

impl Cluster {
    async fn new(count: usize) -> Self {
        let (mut homes, mut nodes) = (Vec::<Home>::new(), Vec::new());
        for _ in 0..count {
            let home = Home::new().await;
            nodes.push(home.start(homes.first(), false).await);
            homes.push(home);
        }
        let id = nodes.first().map(|node: &Node| node.layout().cluster()).unwrap_or_default();
        let cluster = Self { id, homes, nodes };
        cluster.wait_until_whole(count).await;
        for index in 0..KEYS {
            call(cluster.first(), format!("key-{index}").into(), set("true")).await;
        }
        cluster
    }

    fn first(&self) -> &Node {
        self.nodes.first().expect("a cluster has nodes")
    }

    async fn wait_until_whole(&self, count: usize) {
        wait_until("nothing lacks a copy", async || {
            let status = self.first().status().await;
            status.nodes.len() == count && status.stop_advice.wholeness.is_whole
        })
        .await;
    }

    fn pairs(&self) -> Vec<(&Home, &Node)> {
        self.homes.iter().zip(&self.nodes).take(3).collect()
    }

    /// All is as it was.
    async fn check(&self, epoch: u64, sender: &str) {
        for (_, node) in self.pairs() {
            assert_eq!(*node.stopped().borrow(), None, "{sender}");
            assert_eq!(node.layout().epoch(), epoch, "{sender}");
            assert_eq!(node.is_ready(), Ok(()), "{sender}");
            for index in 0..KEYS {
                let key = Bytes::from(format!("key-{index}"));
                let response = call(node, key, kv::Request::Get).await;
                let kv::Response::Value(Some(found)) = response else { panic!("{sender}: {response:?}") };
                assert_eq!(found.value, b"true"[..], "{sender}");
            }
        }
    }

    async fn restart(&mut self) {
        for (home, node) in self.homes.iter().zip(&mut self.nodes) {
            node.shutdown().await.expect("it stops");
            *node = home.start(None, false).await;
        }
    }
}

fn key() -> Arc<NodeKey> {
    let seed: [u8; 32] = std::array::from_fn(|_| fastrand::u8(..));
    Arc::new(NodeKey::from_seed(&seed).expect("32 bytes"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_that_strangers_say_changes_anything() {
    let mut cluster = Cluster::new(3).await;
    let epoch = cluster.nodes[0].layout().epoch();
    let stranger = key();
    Speaker::new(cluster.id, stranger.node(), Arc::clone(&stranger), (1, 1))
        .await
        .say(&cluster.pairs(), everything, true)
        .await;
    cluster.check(epoch, "a stranger").await;
    let denied = cluster.nodes[0].metrics();
    assert!(!denied.contains("slipring_requests_denied_total 0"), "{denied}");
    // Under the id of each of them, one of which is the very node that is spoken to.
    for node in cluster.nodes.iter().map(Node::id) {
        let impostor = Speaker::new(cluster.id, node, Arc::clone(&stranger), (9, 9)).await;
        impostor.say(&cluster.pairs(), everything, false).await;
        cluster.check(epoch, "an impostor").await;
    }
    let foreign = Speaker::new(ClusterId([9; 16]), stranger.node(), stranger, (1, 1)).await;
    foreign.say(&cluster.pairs(), everything, false).await;
    cluster.check(epoch, "a node of another cluster").await;
    cluster.restart().await;
    cluster.wait_until_whole(3).await;
    for node in &cluster.nodes {
        node.shutdown().await.expect("it stops");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_that_members_say_unasked_changes_anything() {
    let mut cluster = Cluster::new(3).await;
    let home = Home::new().await;
    let spare = home.start(cluster.homes.first(), true).await;
    let id = spare.id();
    wait_until("all know it", async || {
        cluster
            .nodes
            .iter()
            .all(|node| node.layout().nodes().get(&id).is_some_and(|entry| entry.incarnation == 1))
    })
    .await;
    let boot = cluster.nodes[0].layout().nodes()[&id].boot;
    spare.shutdown().await.expect("it stops");
    let epoch = cluster.nodes[0].layout().epoch();
    let speaker = Speaker::new(cluster.id, id, home.key(), (1, boot)).await;
    speaker.say(&cluster.pairs(), harmless, true).await;
    cluster.check(epoch, "a spare").await;
    // Members refuse another start at another address while this one is connected.
    speaker.transport.shutdown();
    let outdated = Speaker::new(cluster.id, id, home.key(), (0, 1)).await;
    outdated.say(&cluster.pairs(), everything, true).await;
    cluster.check(epoch, "an older start").await;
    outdated.transport.shutdown();
    let changes = vec![Change { node: id, change: NodeChange::State(NodeState::Lost) }];
    cluster.nodes[0]
        .propose(Command::Change { changes, expected_epoch: None })
        .await
        .expect("the group agrees");
    wait_until("it is no member", async || {
        let first = cluster.nodes[0].layout().epoch();
        cluster.nodes.iter().all(|node| node.layout().nodes().len() == 3 && node.layout().epoch() == first)
    })
    .await;
    let epoch = cluster.nodes[0].layout().epoch();
    let removed = Speaker::new(cluster.id, id, home.key(), (1, boot)).await;
    removed.say(&cluster.pairs(), everything, true).await;
    cluster.check(epoch, "a removed member").await;
    cluster.restart().await;
    cluster.wait_until_whole(3).await;
    for node in &cluster.nodes {
        node.shutdown().await.expect("it stops");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_says_others_were_removed_ends_none() {
    let mut cluster = Cluster::new(3).await;
    let home = Home::new().await;
    let spare = home.start(cluster.homes.first(), true).await;
    let id = spare.id();
    wait_until("all know it", async || {
        cluster
            .nodes
            .iter()
            .all(|node| node.layout().nodes().get(&id).is_some_and(|entry| entry.incarnation == 1))
    })
    .await;
    let boot = cluster.nodes[0].layout().nodes()[&id].boot;
    spare.shutdown().await.expect("it stops");
    let liar = Arc::new(Liar { victim: cluster.nodes[0].id(), ..Liar::default() });
    let transport = Arc::new(speak(cluster.id, id, (home.key(), (1, boot)), Arc::clone(&liar) as _).await);
    transport
        .set_peers(cluster.pairs().iter().map(|(home, node)| (node.id(), home.address.clone())).collect());
    let _ = liar.transport.set(Arc::clone(&transport));
    wait_until("its victim answers no client", async || cluster.nodes[0].claimed().is_some()).await;
    let told = cluster.nodes[0].is_ready().expect_err("it answers for no copy");
    assert!(told.contains("no member of its cluster") && told.contains(&id.to_string()), "{told}");
    let key = Bytes::from_static(b"key-0");
    let response = call(&cluster.nodes[0], key, kv::Request::Get).await;
    assert!(matches!(response, kv::Response::Value(Some(_))), "others serve its clients: {response:?}");
    liar.lies_to_all.store(true, Ordering::Release);
    wait_until("no node answers clients", async || cluster.nodes.iter().all(|node| node.claimed().is_some()))
        .await;
    let changes = vec![Change { node: id, change: NodeChange::State(NodeState::Lost) }];
    let given_up = cluster.nodes[0].propose(Command::Change { changes, expected_epoch: None }).await;
    given_up.expect("the group agrees without it");
    wait_until("all are ready", async || cluster.nodes.iter().all(|node| node.is_ready().is_ok())).await;
    cluster.check(cluster.nodes[0].layout().epoch(), "after a liar").await;
    transport.shutdown();
    cluster.restart().await;
    cluster.wait_until_whole(3).await;
    for node in &cluster.nodes {
        node.shutdown().await.expect("it stops");
    }
}

/// Writes one after the other for a while; how many.
async fn written(node: &Node, during: Duration) -> u32 {
    let began = Instant::now();
    let mut count = 0;
    while began.elapsed() < during {
        call(node, Bytes::from_static(b"busy"), set("value")).await;
        count += 1;
    }
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impostors_do_not_slow_members_down() {
    let cluster = Cluster::new(3).await;
    let (mut quiet, mut loud) = (0, 0);
    let span = Duration::from_millis(700);
    // In turn, as the machine has other things to do as well.
    for _ in 0..4 {
        quiet += written(&cluster.nodes[0], span).await;
        let is_over = Arc::new(AtomicBool::new(false));
        let speaking = {
            let (is_over, id, key) = (Arc::clone(&is_over), cluster.id, key());
            let (address, node, member) =
                (cluster.homes[0].address.clone(), cluster.nodes[0].id(), cluster.nodes[1].id());
            tokio::spawn(async move {
                let mut tried = 0;
                while !is_over.load(Ordering::Acquire) {
                    let impostor = Speaker::new(id, member, Arc::clone(&key), (9, 9)).await;
                    impostor.transport.set_peers(BTreeMap::from([(node, address.clone())]));
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    impostor.transport.shutdown();
                    tried += 1;
                }
                tried
            })
        };
        loud += written(&cluster.nodes[0], span).await;
        is_over.store(true, Ordering::Release);
        assert!(speaking.await.expect("it speaks") > 5);
    }
    println!("{quiet} writes alone, {loud} beside impostors");
    assert!(loud * 2 >= quiet, "{quiet} writes alone, {loud} beside impostors");
    for node in &cluster.nodes {
        node.shutdown().await.expect("it stops");
    }
}
