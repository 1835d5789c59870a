//! The deprecated methods of `Node` still reach the same parts as the gateways.

#![allow(deprecated, reason = "programs that were written for earlier releases call these methods")]

use std::ptr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_kv::{KV, Request};
use slipring_model::{BucketPolicy, ErrorKind};
use slipring_node::{CallOptions, ClientLimits, Internals, Mailbox, RedisTarget};

use super::{PATIENCE, connect, exchange, node_of, port_on};

#[tokio::test(start_paused = true)]
async fn adapters_return_the_parts_of_the_internal_handle() {
    let node = node_of(ClientLimits::default()).await;
    let internals = Internals::of(&node);
    assert!(ptr::eq(node.accounts(), internals.accounts()));
    assert!(ptr::eq(node.client_limits(), internals.client_limits()));
    assert!(ptr::eq(node.client_memory(), internals.client_memory()));
    assert!(ptr::eq(node.durations(), internals.durations()));
    assert!(ptr::eq(node.traces(), internals.traces()));
    assert!(ptr::eq(node.redis_commands(), internals.redis_commands()));
    assert!(node.quotas().is_none());
    assert!(!node.is_load_high());
    assert_eq!(node.access_key_secret("seed"), internals.access_key_secret("seed"));
    assert_eq!(node.redis_cluster_address(node.id()), internals.redis_cluster_address(node.id()));
    assert!(node.check_not_stalled(node.stalls()).is_ok());
    assert!(node.check_not_stalled(node.stalls() + 1).is_err());
}

#[tokio::test(start_paused = true)]
async fn adapters_create_and_describe_buckets() {
    let node = node_of(ClientLimits::default()).await;
    let bucket = node.create_application_bucket("mine", BucketPolicy::durable()).await.expect("a new bucket");
    node.await_members().await;
    assert_eq!(node.bucket_for("kv", "mine").await.expect("it exists"), Some(bucket));
    assert_eq!(node.bucket_for("kv", "other").await.expect("nothing to create"), None);
    assert_eq!(node.own_bucket_name("no service"), None);
    assert!(!node.is_application_bucket(bucket));
    assert!(!node.is_strong_bucket_of(bucket, "no service"));
    assert_eq!(node.check_collections(bucket), Internals::of(&node).check_collections(bucket));
    let asked = node.ask_application((node.id(), "no service"), (Bytes::new(), Bytes::new()), PATIENCE).await;
    assert_eq!(asked.map_err(|error| error.kind), Err(ErrorKind::Unavailable));
}

#[tokio::test(start_paused = true)]
async fn adapters_run_a_redis_command_and_observe_writes() {
    let node = node_of(ClientLimits::default()).await;
    let bucket = node.layout().bucket_of_database(0).expect("the first database exists");
    let options = CallOptions::default();
    let set = node.redis_commands().iter().find(|command| command.name == "set").expect("a command of kv");
    assert_eq!(node.bucket_instead(set, bucket), None);
    let target = RedisTarget { bucket, options: &options, transaction: None, turn: None };
    let answer = node.call_redis(set, target, &["k".into(), "v".into()]);
    assert!(answer.wait(&Mailbox::default()).await.is_ok());
    let (port, _stopping) = port_on(node.clone());
    exchange(&mut connect(&port, 64), "GET k\r\n", "$1\r\nv\r\n").await;

    let written = Arc::new(Mutex::new(Vec::new()));
    let observed = Arc::clone(&written);
    node.observe_writes(move |bucket, key| observed.lock().push((bucket, key.to_vec())));
    assert!(node.call_shared(&KV, bucket, "k".into(), Request::Take, options).await.is_ok());
    assert_eq!(*written.lock(), [(bucket, b"k".to_vec())]);
}
