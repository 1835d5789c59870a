//! No node can use an id without its key: not by claiming it, not with recorded traffic, not through another
//! node. No node is a peer without a certificate. Other connections keep no member out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_model::{Bug, ClusterId, NodeId, StorageId, limits};
use slipring_security::{Credentials, Rules, Secret, Token};
use slipring_transport::{Identity, Inbox, NodeKey, Settings, TlsTransport, Transport, tcp};
use slipring_wire::{Hello, Message, PROTOCOL_VERSIONS, Reply, Request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

const CLUSTER: ClusterId = ClusterId([1; 16]);

/// Counts events.
#[derive(Default)]
struct Seen {
    connected: Mutex<Vec<NodeId>>,
    disconnected: Mutex<Vec<NodeId>>,
    messages: Mutex<Vec<NodeId>>,
    questions: Mutex<Vec<NodeId>>,
}

struct Ear(Arc<Seen>);

impl Inbox for Ear {
    fn connected(&self, peer: &Hello) {
        self.0.connected.lock().push(peer.node);
    }

    fn disconnected(&self, peer: NodeId, _: BTreeSet<u64>) {
        self.0.disconnected.lock().push(peer);
    }

    fn messages(&self, from: NodeId, messages: &mut dyn Iterator<Item = Message>) {
        self.0.messages.lock().extend(messages.map(|_| from));
    }

    fn asked(&self, hello: &Hello, _: Request) -> BoxFuture<'static, Reply> {
        self.0.questions.lock().push(hello.node);
        Box::pin(std::future::ready(Reply::Done))
    }
}

struct Side {
    node: NodeId,
    address: String,
    transport: TlsTransport,
    seen: Arc<Seen>,
    credentials: Arc<Credentials>,
}

fn key(number: u8) -> Arc<NodeKey> {
    Arc::new(NodeKey::from_seed(&[number; 32]).expect("32 bytes"))
}

/// A node that claims the id `claimed` and has the key `number`.
async fn claiming(claimed: NodeId, number: u8) -> Side {
    with_token(claimed, number, None).await
}

async fn with_token(claimed: NodeId, number: u8, token: Option<Token>) -> Side {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let hello = Hello {
        versions: PROTOCOL_VERSIONS,
        cluster: Some(CLUSTER),
        node: claimed,
        storage: StorageId::default(),
        incarnation: 1,
        boot: 1,
        peer_address: address.clone(),
        is_question: false,
        redis_cluster_address: String::new(),
    };
    let seen = Arc::new(Seen::default());
    let credentials = Arc::new(Credentials::new(key(number).seed().clone(), token));
    let identity = Identity { hello, credentials: Arc::clone(&credentials) };
    let inbox = Arc::new(Ear(Arc::clone(&seen)));
    let transport = TlsTransport::start(Settings::default(), tcp(listener), identity, inbox);
    Side { node: claimed, address, transport, seen, credentials }
}

async fn honest(number: u8) -> Side {
    claiming(key(number).node(), number).await
}

/// Makes `one` dial the node `other` at an address.
fn dial_at(one: &Side, other: NodeId, address: &str) {
    one.transport.set_peers(BTreeMap::from([(other, address.to_owned())]));
}

fn meet(one: &Side, other: &Side) {
    dial_at(one, other.node, &other.address);
}

async fn wait_until(condition: &str, is_so: impl Fn() -> bool) {
    for _ in 0..2_000 {
        if is_so() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("waited in vain until {condition}");
}

/// A proxy between two nodes. It forwards bytes and records those of each dialler.
struct Wire {
    address: String,
    said: Arc<Mutex<Vec<Vec<u8>>>>,
    /// The number of forwarded connections that have ended.
    over: Arc<AtomicUsize>,
}

async fn wire_to(target: String) -> Wire {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let (said, over) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicUsize::new(0)));
    let (kept, ended) = (Arc::clone(&said), Arc::clone(&over));
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(&target).await else { continue };
            let number = {
                let mut kept = kept.lock();
                kept.push(Vec::new());
                kept.len() - 1
            };
            let (kept, ended) = (Arc::clone(&kept), Arc::clone(&ended));
            tokio::spawn(async move {
                let ((mut near_in, mut near_out), (mut far_in, mut far_out)) =
                    (near.into_split(), far.into_split());
                let forth = async {
                    let mut buffer = vec![0; 4096];
                    while let Ok(bytes @ 1..) = near_in.read(&mut buffer).await {
                        let read = buffer.get(..bytes).unwrap_or_default();
                        if let Some(kept) = kept.lock().get_mut(number) {
                            kept.extend_from_slice(read);
                        }
                        if far_out.write_all(read).await.is_err() {
                            break;
                        }
                    }
                };
                let back = tokio::io::copy(&mut far_in, &mut near_out);
                tokio::select! { () = forth => {}, _ = back => {} }
                ended.fetch_add(1, Ordering::SeqCst);
            });
        }
    });
    Wire { address, said, over }
}

#[tokio::test]
async fn impostors_displace_no_connection_and_send_no_message() {
    let (node, member) = (honest(1).await, honest(2).await);
    meet(&node, &member);
    wait_until("the member is connected", || node.transport.is_connected(member.node)).await;
    let impostor = claiming(member.node, 3).await;
    let wire = wire_to(node.address.clone()).await;
    dial_at(&impostor, node.node, &wire.address);
    wait_until("the impostor has tried several times", || wire.over.load(Ordering::SeqCst) >= 3).await;
    let asked = impostor.transport.ask(node.address.clone(), Request::Status, Duration::from_secs(5)).await;
    let refusal = asked.expect_err("it has not the key").to_string();
    assert!(refusal.contains("does not have its key"), "{refusal}");
    assert_eq!(*node.seen.connected.lock(), [member.node]);
    assert!(node.seen.disconnected.lock().is_empty() && node.seen.questions.lock().is_empty());
    assert!(impostor.seen.connected.lock().is_empty());
    member.transport.send(node.node, Message::Reply { id: 1, reply: Reply::Done }).expect("it is connected");
    wait_until("the member is heard", || *node.seen.messages.lock() == [member.node]).await;
}

#[tokio::test]
async fn impostors_that_are_dialled_are_no_peers() {
    let (node, member) = (honest(1).await, key(2).node());
    let impostor = claiming(member, 3).await;
    let wire = wire_to(impostor.address.clone()).await;
    dial_at(&node, member, &wire.address);
    wait_until("the impostor was dialled several times", || wire.over.load(Ordering::SeqCst) >= 3).await;
    let asked = node.transport.ask(impostor.address.clone(), Request::Status, Duration::from_secs(5)).await;
    assert!(asked.is_err(), "{asked:?}");
    assert!(node.seen.connected.lock().is_empty() && impostor.seen.questions.lock().is_empty());
}

#[tokio::test]
async fn recorded_proofs_are_refused_on_another_connection() {
    let (node, member) = (honest(1).await, honest(2).await);
    let wire = wire_to(node.address.clone()).await;
    dial_at(&member, node.node, &wire.address);
    wait_until("the member is connected", || node.seen.connected.lock().len() == 1).await;
    member.transport.send(node.node, Message::Reply { id: 1, reply: Reply::Done }).expect("it is connected");
    wait_until("the member is heard", || node.seen.messages.lock().len() == 1).await;
    member.transport.shutdown();
    wait_until("the member is gone", || node.seen.disconnected.lock().len() == 1).await;
    let overheard = wire.said.lock().first().cloned().expect("the connection");
    for _ in 0..3 {
        let mut replay = TcpStream::connect(&node.address).await.expect("it listens");
        replay.write_all(&overheard).await.expect("it takes bytes");
        replay.read_u8().await.expect("it was greeted");
        let mut answer = Vec::new();
        // Either the connection is closed, or its stream has ended and the connection closes soon.
        let _ = tokio::time::timeout(Duration::from_secs(1), replay.read_to_end(&mut answer)).await;
    }
    assert_eq!(node.seen.connected.lock().len(), 1);
    assert_eq!(node.seen.messages.lock().len(), 1);
}

#[tokio::test]
async fn proofs_for_one_node_are_refused_by_another() {
    // The member believes that it talks to another node; its messages are forwarded to this one.
    let (node, member, other) = (honest(1).await, honest(2).await, key(3).node());
    let wire = wire_to(node.address.clone()).await;
    dial_at(&member, other, &wire.address);
    wait_until("it was tried several times", || wire.over.load(Ordering::SeqCst) >= 3).await;
    assert!(node.seen.connected.lock().is_empty() && member.seen.connected.lock().is_empty());
}

#[tokio::test]
async fn silent_connections_keep_no_member_out_and_end_in_time() {
    let (node, member) = (honest(1).await, honest(2).await);
    let mut silent = Vec::new();
    for _ in 0..limits::UNPROVEN_CONNECTIONS_MAX + 44 {
        silent.push(TcpStream::connect(&node.address).await.expect("it listens"));
    }
    meet(&member, &node);
    wait_until("the member is connected", || member.transport.is_connected(node.node)).await;
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(8)).await;
    // Blocking reads keep the node from running, so it must have closed each connection by now.
    for stranger in silent {
        let mut stranger = stranger.into_std().expect("a socket");
        stranger.set_nonblocking(false).expect("set");
        stranger.set_read_timeout(Some(Duration::from_secs(60))).expect("set");
        if let Err(error) = std::io::copy(&mut stranger, &mut std::io::sink()) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "a silent connection stays open");
        }
    }
}

#[tokio::test]
async fn proven_guests_are_disconnected_and_members_stay() {
    let (node, member, stranger) = (honest(1).await, honest(2).await, honest(3).await);
    meet(&node, &member);
    meet(&member, &node);
    meet(&stranger, &node);
    wait_until("the stranger is connected", || node.seen.connected.lock().contains(&stranger.node)).await;
    wait_until("the member is connected", || node.transport.is_connected(member.node)).await;
    let before = node.seen.disconnected.lock().len();
    wait_until("the stranger is sent away", || node.seen.disconnected.lock().contains(&stranger.node)).await;
    assert!(node.transport.is_connected(member.node));
    assert_eq!(node.seen.disconnected.lock()[before..], [stranger.node]);
}

fn founding(number: u8) -> Option<Token> {
    Some(Token { secret: Secret([number; 32]), cluster: None })
}

async fn asked(one: &Side, other: &Side) -> Result<(), String> {
    let asked = one.transport.ask(other.address.clone(), Request::Status, Duration::from_secs(5));
    asked.await.map(drop).map_err(|error| error.to_string())
}

#[tokio::test]
async fn peers_need_a_certificate_of_the_clusters_authority() {
    let [node, member, foreign] = [(1, founding(7)), (2, founding(7)), (3, founding(8))];
    let node = with_token(key(1).node(), node.0, node.1).await;
    let member = with_token(key(2).node(), member.0, member.1).await;
    let foreign = with_token(key(3).node(), foreign.0, foreign.1).await;
    let bare = honest(4).await;
    meet(&member, &node);
    meet(&foreign, &node);
    meet(&bare, &node);
    wait_until("the member is connected", || node.transport.is_connected(member.node)).await;
    let refusals = [asked(&foreign, &node).await.unwrap_err(), asked(&bare, &node).await.unwrap_err()];
    for refusal in refusals {
        assert!(refusal.contains("slipring token create"), "{refusal}");
    }
    assert_eq!(*node.seen.connected.lock(), [member.node]);
    assert!(node.seen.questions.lock().is_empty());
    assert_eq!(asked(&member, &node).await, Ok(()));
}

#[tokio::test]
async fn joining_nodes_show_their_token_to_the_right_cluster_alone() {
    let node = with_token(key(1).node(), 1, founding(7)).await;
    let other = with_token(key(2).node(), 2, founding(8)).await;
    let (seed, authority) =
        founding(7).and_then(|token| token.founding_authority()).expect("a founding token");
    let token = Token { secret: Secret([9; 32]), cluster: Some((CLUSTER, authority.id())) };
    let joiner = with_token(key(3).node(), 3, Some(token.clone())).await;
    let unknown = asked(&joiner, &node).await.unwrap_err();
    assert!(unknown.contains("does not know the node's token"), "{unknown}");
    let rules = |number| Rules {
        epoch: 1,
        trusted: Some(vec![authority.id()]),
        seed: Some(seed.clone()),
        tokens: BTreeMap::from([(token.id(), [number; 32])]),
        members: BTreeSet::new(),
    };
    node.credentials.adopt(rules(0));
    assert!(asked(&joiner, &node).await.is_err(), "another secret with the same beginning of its hash");
    let tokens = BTreeMap::from([(token.id(), token.secret.hash())]);
    node.credentials.adopt(Rules { tokens, ..rules(0) });
    assert_eq!(asked(&joiner, &node).await, Ok(()));
    let foreign = asked(&joiner, &other).await.unwrap_err();
    assert!(foreign.contains("different authorities"), "{foreign}");
    assert!(other.seen.questions.lock().is_empty());
}

/// Whether a server with the authority of this founding token reads the secret of a node that joins the cluster of token 7.
async fn reads_the_secret(token: Option<Token>) -> bool {
    let (_, authority) = founding(7).and_then(|token| token.founding_authority()).expect("a founding token");
    let joining = Token { secret: Secret([9; 32]), cluster: Some((CLUSTER, authority.id())) };
    let joiner = with_token(key(3).node(), 3, Some(joining.clone())).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let acceptor = TlsAcceptor::from(Arc::new(Credentials::new(Secret([4; 32]), token)).tls().server);
    let reading = async {
        let (stream, _) = listener.accept().await.expect("the node dials");
        let mut stream = acceptor.accept(stream).await.expect("TLS accepts each certificate");
        let mut read = Vec::new();
        while let Ok(1..) = stream.read_buf(&mut read).await {
            if read.windows(32).any(|bytes| bytes == joining.secret.0) {
                return true;
            }
        }
        false
    };
    tokio::join!(reading, joiner.transport.ask(address, Request::Status, Duration::from_secs(20))).0
}

#[tokio::test]
async fn servers_of_other_authorities_never_read_the_secret() {
    assert!(reads_the_secret(founding(7)).await, "the right cluster needs it");
    assert!(!reads_the_secret(founding(8)).await && !reads_the_secret(None).await);
    let planted = Bug("ShowSecretFirst").plant();
    let is_caught = reads_the_secret(founding(8)).await;
    drop(planted);
    assert!(is_caught, "the mutant survives");
}

#[tokio::test]
async fn ten_thousand_garbage_connections_cost_little() {
    let (node, member) = (honest(1).await, honest(2).await);
    meet(&node, &member);
    wait_until("the member is connected", || node.transport.is_connected(member.node)).await;
    // Otherwise the member would take the node for a guest, and disconnect it after 10 s.
    meet(&member, &node);
    for number in 0..10_000_u32 {
        let Ok(mut stranger) = TcpStream::connect(&node.address).await else { continue };
        // TLS ends such a connection at once, possibly before it has read everything. A half hello just stays.
        let garbage = if number % 2 == 0 { &b"GET / HTTP/1.1\r\n\r\n"[..] } else { &[22, 3, 1, 2, 0, 1] };
        let _ = stranger.write_all(garbage).await;
    }
    member.transport.send(node.node, Message::Reply { id: 1, reply: Reply::Done }).expect("it is connected");
    wait_until("the member is heard", || *node.seen.messages.lock() == [member.node]).await;
    assert!(node.seen.disconnected.lock().is_empty());
    assert_eq!(asked(&member, &node).await, Ok(()), "others are served, too");
}
