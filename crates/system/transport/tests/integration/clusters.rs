//! Nodes of different clusters refuse each other: greetings, questions and frames name their cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_model::{ClusterId, NodeId, StorageId};
use slipring_security::Credentials;
use slipring_transport::{Identity, Inbox, NodeKey, Settings, TlsTransport, Transport, tcp};
use slipring_wire::{Hello, Message, PROTOCOL_VERSIONS, Reply, Request};
use tokio::net::TcpListener;

const OURS: ClusterId = ClusterId([1; 16]);
const THEIRS: ClusterId = ClusterId([2; 16]);

/// Counts events.
#[derive(Default)]
struct Seen {
    connected: Mutex<u32>,
    disconnected: Mutex<u32>,
    messages: Mutex<usize>,
    questions: Mutex<u32>,
    time_per_message: Mutex<Duration>,
    is_hung: Mutex<bool>,
    /// The task that gets the next message stands still until the sender of this channel is gone.
    hang: Mutex<Option<std::sync::mpsc::Receiver<()>>>,
}

struct Counter(Arc<Seen>);

impl Inbox for Counter {
    fn connected(&self, _: &Hello) {
        *self.0.connected.lock() += 1;
    }

    fn disconnected(&self, _: NodeId, _: BTreeSet<u64>) {
        *self.0.disconnected.lock() += 1;
    }

    fn is_hung(&self) -> bool {
        *self.0.is_hung.lock()
    }

    fn messages(&self, _: NodeId, messages: &mut dyn Iterator<Item = Message>) {
        for _ in messages {
            std::thread::sleep(*self.0.time_per_message.lock());
            *self.0.messages.lock() += 1;
        }
        let hang = self.0.hang.lock().take();
        hang.inspect(|hang| tokio::task::block_in_place(|| _ = hang.recv()));
    }

    fn asked(&self, _: &Hello, _: Request) -> BoxFuture<'static, Reply> {
        *self.0.questions.lock() += 1;
        Box::pin(std::future::ready(Reply::Done))
    }
}

struct Side {
    node: NodeId,
    address: String,
    transport: TlsTransport,
    seen: Arc<Seen>,
}

async fn side(number: u8, cluster: Option<ClusterId>) -> Side {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let key = Arc::new(NodeKey::from_seed(&[number; 32]).expect("32 bytes"));
    let node = key.node();
    let hello = Hello {
        versions: PROTOCOL_VERSIONS,
        cluster,
        node,
        storage: StorageId::default(),
        incarnation: 1,
        boot: 1,
        peer_address: address.clone(),
        is_question: false,
        redis_cluster_address: String::new(),
    };
    let seen = Arc::new(Seen::default());
    let inbox = Arc::new(Counter(Arc::clone(&seen)));
    let identity = Identity { hello, credentials: Arc::new(Credentials::new(key.seed().clone(), None)) };
    Side {
        node,
        address,
        transport: TlsTransport::start(Settings::default(), tcp(listener), identity, inbox),
        seen,
    }
}

fn meet(one: &Side, other: &Side) {
    one.transport.set_peers(BTreeMap::from([(other.node, other.address.clone())]));
}

async fn wait_until(condition: &str, is_so: impl Fn() -> bool) {
    for _ in 0..2000 {
        if is_so() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("waited in vain until {condition}");
}

#[tokio::test]
async fn greeting_of_another_cluster_is_refused_by_both_sides() {
    let (one, other) = (side(1, Some(OURS)).await, side(2, Some(THEIRS)).await);
    meet(&one, &other);
    meet(&other, &one);
    let asked = one
        .transport
        .ask(other.address.clone(), Request::Status, Duration::from_secs(5))
        .await
        .expect_err("refused");
    assert!(asked.to_string().contains("belongs to cluster"), "{asked}");
    tokio::time::sleep(Duration::from_millis(500)).await;
    for side in [&one, &other] {
        assert_eq!((*side.seen.connected.lock(), *side.seen.questions.lock()), (0, 0));
    }
    let friend = side(3, Some(OURS)).await;
    meet(&one, &friend);
    wait_until("a node of the same cluster is connected", || one.transport.is_connected(friend.node)).await;
}

#[tokio::test]
async fn introduction_finds_the_cluster_of_the_other_side() {
    let (one, other) = (side(1, Some(OURS)).await, side(2, Some(THEIRS)).await);
    let introduction = Request::Introduce(Default::default());
    let asked = one.transport.ask(other.address.clone(), introduction, Duration::from_secs(5)).await;
    assert_eq!(asked.expect("an answer").0.cluster, Some(THEIRS));
}

#[tokio::test]
async fn a_frame_of_another_cluster_ends_the_connection_unread() {
    // At the time of their greetings, one of them belonged to no cluster yet.
    let (one, other) = (side(1, Some(OURS)).await, side(2, None).await);
    meet(&other, &one);
    wait_until("they are connected", || {
        other.transport.is_connected(one.node) && one.transport.is_connected(other.node)
    })
    .await;
    other.transport.set_cluster(THEIRS);
    other.transport.send(one.node, Message::request(1, Request::Goodbye)).expect("connected");
    wait_until("the connection is over", || *one.seen.disconnected.lock() > 0).await;
    assert_eq!(*one.seen.messages.lock(), 0);
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(*one.seen.connected.lock(), 1, "it does not come again");
}

#[tokio::test]
async fn node_may_ask_itself_a_question() {
    let one = side(1, None).await;
    let answer = one.transport.ask(one.address.clone(), Request::Status, Duration::from_secs(5)).await;
    assert!(matches!(answer, Ok((hello, Reply::Done)) if hello.node == one.node));
}

#[tokio::test]
async fn nodes_that_dial_each_other_at_once_connect_once() {
    for number in 1..20 {
        let (one, other) = (side(number, Some(OURS)).await, side(number + 1, Some(OURS)).await);
        meet(&one, &other);
        for _ in 0..number / 4 {
            tokio::task::yield_now().await;
        }
        meet(&other, &one);
        for (from, to) in [(&one, &other), (&other, &one)] {
            let is_sent = || from.transport.send(to.node, Message::request(1, Request::Status)).is_ok();
            wait_until("a message is sent", is_sent).await;
            wait_until("it arrives", || *to.seen.messages.lock() == 1).await;
        }
        let events = [&one, &other].map(|side| (*side.seen.connected.lock(), *side.seen.disconnected.lock()));
        assert_eq!(events, [(1, 0); 2]);
        one.transport.shutdown();
        other.transport.shutdown();
    }
}

#[tokio::test]
async fn frame_that_takes_longer_than_the_silence_keeps_its_connection() {
    let busy = side(1, Some(OURS)).await;
    let other = side(2, Some(OURS)).await;
    *busy.seen.time_per_message.lock() = Settings::default().silence / 40;
    meet(&other, &busy);
    wait_until("the pair is connected", || other.transport.is_connected(busy.node)).await;
    for id in 0..45 {
        other.transport.send(busy.node, Message::request(id, Request::Status)).expect("it is connected");
    }
    wait_until("all messages are handled", || *busy.seen.messages.lock() == 45).await;
    assert_eq!((*busy.seen.disconnected.lock(), *other.seen.disconnected.lock()), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_with_a_stuck_task_is_replaced() {
    let mut sides = [side(1, Some(OURS)).await, side(2, Some(OURS)).await];
    sides.sort_by_key(|side| side.node);
    // A pair prefers the connection that the lower id has dialled.
    let [stuck, other] = &sides;
    let (_release, hang) = std::sync::mpsc::channel();
    *stuck.seen.hang.lock() = Some(hang);
    *stuck.seen.is_hung.lock() = true;
    meet(stuck, other);
    wait_until("the pair is connected", || other.transport.is_connected(stuck.node)).await;
    meet(other, stuck);
    for count in [1, 2] {
        wait_until("there is a new connection", || *other.seen.connected.lock() == count).await;
        other.transport.send(stuck.node, Message::request(1, Request::Status)).expect("it is connected");
        wait_until("a message arrives", || *stuck.seen.messages.lock() == count as usize).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_handler_keeps_its_connection_and_lets_consensus_pass() {
    let busy = side(1, Some(OURS)).await;
    let other = side(2, Some(OURS)).await;
    let (release, hang) = std::sync::mpsc::channel();
    *busy.seen.hang.lock() = Some(hang);
    meet(&other, &busy);
    wait_until("the pair is connected", || other.transport.is_connected(busy.node)).await;
    let send =
        |request| other.transport.send(busy.node, Message::request(1, request)).expect("it is connected");
    send(Request::Status);
    wait_until("the handler blocks", || busy.seen.hang.lock().is_none()).await;
    send(Request::Status);
    tokio::time::sleep(Settings::default().silence * 3 / 2).await;
    send(Request::Shard("heartbeat".into()));
    wait_until("only the heartbeat is handled", || *busy.seen.messages.lock() == 2).await;
    drop(release);
    wait_until("all messages are handled", || *busy.seen.messages.lock() == 3).await;
    assert_eq!((*busy.seen.disconnected.lock(), *other.seen.disconnected.lock()), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn request_beyond_the_frame_limit_fails_and_keeps_its_connection() {
    let sender = side(1, Some(OURS)).await;
    let receiver = side(2, Some(OURS)).await;
    meet(&sender, &receiver);
    wait_until("the pair is connected", || sender.transport.is_connected(receiver.node)).await;
    let send = |request| {
        sender.transport.send(receiver.node, Message::request(1, request)).expect("it is connected")
    };
    send(Request::Layout(vec![0; slipring_model::limits::CELL_FRAME_BYTES_MAX].into()));
    wait_until("the sender has a reply", || *sender.seen.messages.lock() == 1).await;
    send(Request::Status);
    wait_until("the next request arrives", || *receiver.seen.messages.lock() == 1).await;
    assert_eq!(*sender.seen.disconnected.lock(), 0);
}
