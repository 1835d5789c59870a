//! Members that run different versions of a service, or none.

use std::path::Path;

use serde::{Deserialize, Serialize};
use slipring::prelude::*;
use slipring_core::host::member;

use crate::builder::{eventually, small};

const KEYS: usize = 32;

#[derive(Clone, Serialize, Deserialize)]
struct Payment {
    cents: i64,
}

#[derive(Clone, Serialize, Deserialize)]
struct DiscountedPayment {
    cents: i64,
    discount: i64,
}

/// Defines a version of one service, which adds an amount to its key and returns the sum.
macro_rules! till {
    ($name:ident, $version:literal, $min_version:literal, $request:ty, $amount:expr) => {
        struct $name;

        impl Service for $name {
            type Request = $request;
            type Response = i64;
            const NAME: &'static str = "till";
            const VERSION: u32 = $version;
            const MIN_VERSION: u32 = $min_version;

            fn access(&self, _: &$request) -> Access {
                Access::ReadModifyWrite
            }

            fn execute(&self, _: &Context, request: $request, cells: &mut Cells<'_>) -> i64 {
                let before = cells.integer().ok().flatten().unwrap_or(0);
                let sum = before + $amount(request);
                cells.put(sum.to_string(), None);
                sum
            }
        }
    };
}

till!(Old, 0, 0, Payment, |payment: Payment| payment.cents);
till!(New, 2, 2, DiscountedPayment, |payment: DiscountedPayment| payment.cents - payment.discount);

async fn join(builder: Builder, first: &Node) -> Node {
    builder.join(first.addresses().peer.clone()).start().await.expect("it joins")
}

/// Waits until these nodes know the services of each other, and all moves have ended.
async fn settle(nodes: &[&Node]) {
    let is_settled = |node: &&Node| {
        let layout = member(node).layout();
        !layout.is_moving()
            && nodes.iter().all(|other| {
                layout.services_of(member(other).id()).is_some()
                    && member(node).is_connected(member(other).id())
            })
            && nodes.iter().all(|other| member(other).layout().epoch() == layout.epoch())
    };
    eventually(async || nodes.iter().all(is_settled).then_some(())).await;
}

async fn create(node: &Node, name: &str, preset: BucketPolicy) -> Bucket {
    let policy = BucketPolicy { service: "till".to_owned(), ..preset };
    node.create_bucket(name, policy).await.expect("it is created")
}

async fn stop(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.shutdown().await.expect("it stops");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn request_with_a_new_field_runs_on_the_member_that_reads_it() {
    let folder = tempfile::tempdir().unwrap();
    let old = small(&folder.path().join("old")).service(&Old).start().await.unwrap();
    let new = join(small(&folder.path().join("new")).service(&New), &old).await;
    let tills = create(&new, "tills", BucketPolicy::durable()).await;
    settle(&[&old, &new]).await;
    assert_eq!(new.service_version(&New), 0);
    for key in 0..KEYS {
        let payment = DiscountedPayment { cents: 100, discount: 30 };
        assert_eq!(tills.call(&New, key.to_string(), payment).await, Ok(70));
    }

    let at = (member(&old).bucket_named("tills").unwrap(), Bytes::from("0"));
    let json = br#"{"cents": 100, "discount": 30}"#;
    let error = member(&old).call_json("till", at, json, CallOptions::default()).await.unwrap_err();
    assert!(error.kind == ErrorKind::Invalid && error.message.contains("`discount`"), "{error}");
    assert_eq!(old.bucket("tills").unwrap().call(&Old, "0", Payment { cents: 0 }).await, Ok(70));
    stop([old, new]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_key_is_served_after_members_without_the_service_have_joined() {
    let folder = tempfile::tempdir().unwrap();
    let first = small(&folder.path().join("first")).service(&Old).start().await.unwrap();
    let buckets = [
        create(&first, "quorum", BucketPolicy::durable()).await,
        create(&first, "strong", BucketPolicy::strong()).await,
    ];
    let pay = async |bucket: &Bucket, key: usize, cents| {
        let call = async || match bucket.call(&Old, key.to_string(), Payment { cents }).await {
            // A shard may be electing its leader.
            Err(error) if error.kind == ErrorKind::Unavailable => None,
            result => Some(result),
        };
        eventually(call).await
    };
    for (bucket, key) in buckets.iter().flat_map(|bucket| (0..KEYS).map(move |key| (bucket, key))) {
        assert_eq!(pay(bucket, key, 5).await, Ok(5));
    }

    let mut nodes = vec![first.clone()];
    for number in 1..=4 {
        nodes.push(join(small(&folder.path().join(number.to_string())), &first).await);
    }
    settle(&nodes.iter().collect::<Vec<_>>()).await;
    let quorum = member(&first).bucket_named("quorum").unwrap();
    for (bucket, key) in buckets.iter().flat_map(|bucket| (0..KEYS).map(move |key| (bucket, key))) {
        assert_eq!(pay(bucket, key, 1).await, Ok(6));
        assert_eq!(member(&first).preference_list(quorum, key.to_string().as_bytes()).len(), 3);
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_below_the_minimum_is_refused_and_changes_nothing() {
    async fn start<S: Service>(folder: &Path, service: &'static S) -> Result<Node, String> {
        let attempt = async || match small(folder).service(service).start().await {
            // The tasks of the last node may still hold the folder.
            Err(slipring::StartError::Folder(_)) => None,
            started => Some(started.map_err(|error| error.to_string())),
        };
        eventually(attempt).await
    }

    let folder = tempfile::tempdir().unwrap();
    let payment = DiscountedPayment { cents: 100, discount: 30 };
    let node = start(folder.path(), &New).await.unwrap();
    let tills = create(&node, "tills", BucketPolicy::durable()).await;
    assert_eq!(tills.call(&New, "key", payment.clone()).await, Ok(70));
    eventually(async || (node.service_version(&New) == 2).then_some(())).await;
    drop(tills);
    stop([node]).await;

    let refusal = start(folder.path(), &Old).await.expect_err("it is refused");
    assert!(refusal.contains("version 2 or later"), "{refusal}");
    let node = start(folder.path(), &New).await.unwrap();
    let other = tempfile::tempdir().unwrap();
    let newcomer = small(other.path()).service(&Old).join(node.addresses().peer.clone());
    let refusal = newcomer.start().await.expect_err("it is refused").to_string();
    assert!(refusal.contains("version 2 or later") && refusal.contains("has left"), "{refusal}");
    eventually(async || (member(&node).layout().nodes().len() == 1).then_some(())).await;
    assert_eq!(node.bucket("tills").unwrap().call(&New, "key", payment).await, Ok(140));
    stop([node]).await;
}
