//! Nodes on a transport of the program's own: pipes in memory, with addresses that no resolver knows.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slipring::StartError;
use slipring::prelude::*;
use slipring::transport::{PeerStream, StreamTransport};
use slipring_core::host::member;
use slipring_node::MemberState;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::sync::mpsc;

const PIPE_BYTES: usize = 4096;
const PATIENCE: Duration = Duration::from_secs(60);

type Opening<'a> = Pin<Box<dyn Future<Output = io::Result<PeerStream>> + Send + 'a>>;

/// Connects the nodes, and records all bytes between them.
#[derive(Default)]
struct Switch {
    listeners: Mutex<BTreeMap<String, mpsc::Sender<PeerStream>>>,
    traffic: Mutex<Vec<u8>>,
}

struct Pipes {
    switch: Arc<Switch>,
    incoming: tokio::sync::Mutex<mpsc::Receiver<PeerStream>>,
}

impl Switch {
    fn node(self: &Arc<Self>, folder: &Path, address: &str) -> Builder {
        let (listener, incoming) = mpsc::channel(1);
        self.listeners.lock().insert(address.to_owned(), listener);
        let pipes = Pipes { switch: Arc::clone(self), incoming: incoming.into() };
        Node::builder(folder.join(address)).set("partition_bits", 4).transport(address, pipes)
    }

    async fn relay(
        self: Arc<Self>,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(PIPE_BYTES);
        while from.read_buf(&mut bytes).await? > 0 {
            to.write_all(&bytes).await?;
            self.traffic.lock().append(&mut bytes);
        }
        to.shutdown().await
    }
}

impl StreamTransport for Pipes {
    fn connect(&self, address: String) -> Opening<'static> {
        let switch = Arc::clone(&self.switch);
        let listener = switch.listeners.lock().get(&address).cloned();
        Box::pin(async move {
            let (dialler, near) = duplex(PIPE_BYTES);
            let (acceptor, far) = duplex(PIPE_BYTES);
            let listener = listener.ok_or(io::ErrorKind::NotFound)?;
            listener
                .send(PeerStream::new(acceptor, "pipe"))
                .await
                .map_err(|_| io::ErrorKind::ConnectionRefused)?;
            let (from_near, to_near) = split(near);
            let (from_far, to_far) = split(far);
            tokio::spawn(Arc::clone(&switch).relay(from_near, to_far));
            tokio::spawn(switch.relay(from_far, to_near));
            Ok(PeerStream::new(dialler, "pipe"))
        })
    }

    fn accept(&self) -> Opening<'_> {
        Box::pin(async { self.incoming.lock().await.recv().await.ok_or(io::ErrorKind::BrokenPipe.into()) })
    }
}

async fn wait_until(condition: &str, is_so: impl AsyncFn() -> bool) {
    let waiting = async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, waiting).await.expect(condition);
}

async fn members_in(node: &Node, state: MemberState) -> usize {
    member(node)
        .status()
        .await
        .nodes
        .iter()
        .filter_map(|member| member.seen.as_ref())
        .filter(|seen| seen.state == state)
        .count()
}

#[tokio::test(flavor = "multi_thread")]
async fn feature_5_own_transport_carries_encrypted_data_and_gossip() {
    let folder = tempfile::tempdir().expect("a folder");
    let switch = Arc::new(Switch::default());
    let first = switch.node(folder.path(), "a.invalid:1").start().await.expect("it starts");
    let token = first.create_token(2, PATIENCE, false).await.expect("a token");
    let join = |address| switch.node(folder.path(), address).join("a.invalid:1").token(&token).start();
    let second = join("b.invalid:1").await.expect("it joins");
    let third = join("c.invalid:1").await.expect("it joins");
    wait_until("gossip hears both peers", async || members_in(&second, MemberState::Alive).await == 2).await;
    wait_until("nothing moves", async || {
        [&first, &second, &third].iter().all(|node| !member(node).layout().is_moving())
    })
    .await;

    let value = "confidential".repeat(10_000);
    first.bucket("default").expect("a bucket").set("key", value.clone()).await.expect("a quorum");
    first.shutdown().await.expect("it stops");
    wait_until("gossip reports the stop", async || members_in(&second, MemberState::Left).await == 1).await;
    let is_dropped = async || switch.listeners.lock().get("a.invalid:1").is_some_and(mpsc::Sender::is_closed);
    wait_until("the node drops its transport", is_dropped).await;
    let read = third.bucket("default").expect("a bucket").get("key").await.expect("a quorum");
    assert_eq!(read.as_deref(), Some(value.as_bytes()));

    for node in [second, third] {
        node.shutdown().await.expect("it stops");
    }
    let traffic = switch.traffic.lock();
    assert!(traffic.len() > value.len());
    assert!(!String::from_utf8_lossy(&traffic).contains("confidential"));
}

#[tokio::test(flavor = "multi_thread")]
async fn own_transport_needs_a_valid_address_and_a_valid_token() {
    let folder = tempfile::tempdir().expect("a folder");
    let switch = Arc::new(Switch::default());
    assert!(matches!(switch.node(folder.path(), "portless").start().await, Err(StartError::Join(_))));
    assert!(!folder.path().join("portless").exists());

    let first = switch.node(folder.path(), "a.invalid:1").start().await.expect("it starts");
    let revoked = first.create_token(1, PATIENCE, false).await.expect("a token");
    for token in member(&first).tokens() {
        member(&first).revoke_token(token.id).await.expect("it is revoked");
    }
    let newcomer = |address| switch.node(folder.path(), address).join("a.invalid:1");
    for builder in [newcomer("b.invalid:1"), newcomer("c.invalid:1").token(revoked)] {
        let started = tokio::time::timeout(PATIENCE, builder.start()).await.expect("an answer");
        let error = started.expect_err("it is rejected").to_string();
        assert!(error.contains("token"), "{error}");
    }
    assert_eq!(member(&first).layout().nodes().len(), 1);
    first.shutdown().await.expect("it stops");
}
