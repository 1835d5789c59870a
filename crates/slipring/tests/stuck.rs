//! A service that does not return costs one partition at first, and then ends its node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use slipring::prelude::*;

/// Runs each request until it is released.
struct Endless {
    has_begun: AtomicBool,
    is_released: AtomicBool,
}

static ENDLESS: Endless = Endless { has_begun: AtomicBool::new(false), is_released: AtomicBool::new(false) };

impl Service for Endless {
    type Request = ();
    type Response = ();

    const NAME: &'static str = "endless";

    fn access(&self, (): &()) -> Access {
        Access::ReadModifyWrite
    }

    fn execute(&self, _: &Context, (): (), _: &mut Cells<'_>) {
        self.has_begun.store(true, Ordering::Release);
        while !self.is_released.load(Ordering::Acquire) {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Lets the runtime end, also after a failed assertion.
struct Release;

impl Drop for Release {
    fn drop(&mut self) {
        ENDLESS.is_released.store(true, Ordering::Release);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endless_request_ends_its_node() {
    let (folder, _release) = (tempfile::tempdir().expect("a folder"), Release);
    let node = Node::builder(folder.path())
        .set("request_timeout_ms", 1_000)
        .service(&ENDLESS)
        .start()
        .await
        .expect("it starts");
    let policy = BucketPolicy { service: "endless".to_owned(), ..BucketPolicy::durable() };
    let bucket = node.create_bucket("endless", policy).await.expect("a bucket");
    let first = bucket.clone();
    tokio::spawn(async move { first.call(&ENDLESS, "key", ()).await });
    while !ENDLESS.has_begun.load(Ordering::Acquire) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let refusal = bucket.call(&ENDLESS, "key", ()).await.expect_err("its partition is locked");
    assert_eq!(refusal.kind, ErrorKind::Overloaded, "{refusal}");
    let mut stopped = node.stopped();
    let ended = tokio::time::timeout(Duration::from_secs(120), stopped.wait_for(Option::is_some)).await;
    let reason = ended.expect("the node ends").expect("it has a reason").clone();
    assert!(reason.as_ref().is_some_and(|reason| reason.contains("\"endless\"")), "{reason:?}");
}
