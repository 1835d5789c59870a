//! Requests that arrive after the transport has started, and before the node has its parts.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Sender};
use std::thread;

use slipring_model::ClusterId;
use slipring_ring::Addresses;
use slipring_storage::faults::FaultyFile;
use slipring_storage::{MemoryEngine, MetaStore};
use slipring_transport::{AskError, SendError, Transport};

use super::*;
use crate::{Node, Settings};

const REQUEST_ID: u64 = 7;

/// A transport that passes all sent messages to the test.
struct Outbox(Sender<Message>);

impl Transport for Outbox {
    fn send(&self, _: NodeId, message: Message) -> Result<(), SendError> {
        self.0.send(message).map_err(|_| SendError::NotConnected)
    }

    fn set_peers(&self, _: BTreeMap<NodeId, String>) {}

    fn set_cluster(&self, _: ClusterId) {}

    fn is_connected(&self, _: NodeId) -> bool {
        true
    }

    fn ask(
        &self,
        address: String,
        _: Request,
        _: Duration,
    ) -> BoxFuture<'static, Result<(Hello, Reply), AskError>> {
        Box::pin(async move { Err(AskError::TimedOut { address }) })
    }

    fn shutdown(&self) {}
}

async fn start(in_factory: fn(Arc<dyn Inbox>)) -> (Option<Node>, mpsc::Receiver<Message>) {
    let (outbox, sent) = mpsc::channel();
    let builder = Node::builder(
        Settings::default(),
        MetaStore::with_backend(FaultyFile::new()).unwrap(),
        Arc::new(MemoryEngine::new()),
        Addresses { peer: "a:1".into(), ..Addresses::default() },
        Box::new(move |_, inbox| {
            in_factory(inbox);
            Ok(Arc::new(Outbox(outbox)))
        }),
    );
    (builder.start().await.ok(), sent)
}

fn deliver(inbox: &dyn Inbox) {
    inbox.messages(NodeId([1; 32]), &mut std::iter::once(Message::request(REQUEST_ID, Request::Status)));
}

#[tokio::test(flavor = "multi_thread")]
async fn early_request_gets_a_reply() {
    let (_node, sent) = start(|inbox| {
        tokio::task::spawn_blocking(move || deliver(&*inbox));
        thread::sleep(Duration::from_millis(100));
    })
    .await;
    let reply = sent.recv_timeout(Duration::from_secs(10));
    assert!(matches!(reply, Ok(Message::Reply { id: REQUEST_ID, .. })), "{reply:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn transport_may_wait_for_its_inbox_while_it_is_created() {
    let (node, _sent) = start(|inbox| {
        deliver(&*inbox);
        let (done, delivered) = mpsc::channel();
        thread::spawn(move || {
            deliver(&*inbox);
            done.send(())
        });
        delivered.recv_timeout(10 * OPENING_TIMEOUT).expect("the inbox returns");
    })
    .await;
    assert!(node.is_some());
}
