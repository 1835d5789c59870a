//! A node without peers or disks, for the tests of this crate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use slipring_kv::KV;
use slipring_model::{ClusterId, NodeId};
use slipring_node::{DiskWaits, Entropy, Node, Settings};
use slipring_ring::Addresses;
use slipring_storage::faults::FaultyFile;
use slipring_storage::{MemoryEngine, MetaStore};
use slipring_transport::{AskError, SendError, Transport};
use slipring_wire::{Hello, Message, Reply, Request};

/// A transport of a node that knows no other.
struct NoPeers;

impl Transport for NoPeers {
    fn send(&self, _: NodeId, _: Message) -> Result<(), SendError> {
        Err(SendError::NotConnected)
    }

    fn set_peers(&self, _: BTreeMap<NodeId, String>) {}

    fn set_cluster(&self, _: ClusterId) {}

    fn is_connected(&self, _: NodeId) -> bool {
        false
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

pub(crate) async fn node() -> Node {
    let meta = MetaStore::with_backend(FaultyFile::new()).expect("a new file");
    let transport: Arc<dyn Transport> = Arc::new(NoPeers);
    let builder = Node::builder(
        Settings::default(),
        meta,
        Arc::new(MemoryEngine::new()),
        Addresses {
            peer: "a:1".into(),
            redis: "a:2".into(),
            http: "a:3".into(),
            redis_cluster: "a:4".into(),
            name: String::new(),
        },
        Box::new(move |_, _| Ok(transport)),
    );
    let builder = builder
        .service(&KV)
        .entropy(Entropy::seeded(1))
        .disk_waits(DiskWaits::Inline { delay_ms: Default::default() });
    builder.start().await.expect("a node alone starts")
}
