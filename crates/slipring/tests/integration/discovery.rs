//! A program supplies its own source of addresses.

use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use slipring::discovery::Discovery;
use slipring::prelude::*;
use slipring_core::host::member;

/// A source that knows no address at first.
struct LateSource {
    address: String,
    questions: Mutex<u32>,
}

impl Discovery for LateSource {
    fn is_empty(&self) -> bool {
        false
    }

    fn candidates(&self) -> Pin<Box<dyn Future<Output = Vec<String>> + Send + '_>> {
        let mut questions = self.questions.lock();
        *questions += 1;
        Box::pin(std::future::ready(if *questions > 1 { vec![self.address.clone()] } else { Vec::new() }))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn feature_6_node_joins_through_a_discovery_of_the_program() {
    let folder = tempfile::tempdir().unwrap();
    let first = Node::builder(folder.path().join("first")).start().await.unwrap();
    let source = Arc::new(LateSource { address: first.addresses().peer.clone(), questions: Mutex::new(0) });
    let second = Node::builder(folder.path().join("second")).discover(source).start().await.unwrap();
    assert_eq!(member(&second).cluster(), member(&first).cluster());
    second.shutdown().await.unwrap();
    first.shutdown().await.unwrap();
}
