//! Keys with many cells in a real node: their limits, and their end.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring::policy::{Durability, EngineKind};
use slipring::prelude::*;
use slipring_core::host::member;

/// Keeps numbered values in each key.
struct Drawers;

static DRAWERS: Drawers = Drawers;

#[derive(Clone, Serialize, Deserialize)]
enum Request {
    Fill { count: u32, subkey_bytes: usize, value_bytes: usize },
    Count,
    End { after_ms: u64 },
}

fn subkey(number: u32, bytes: usize) -> Bytes {
    let number = number.to_string();
    ("0".repeat(bytes - number.len()) + &number).into()
}

impl Service for Drawers {
    type Request = Request;
    type Response = usize;

    const NAME: &'static str = "drawers";

    fn access(&self, request: &Request) -> Access {
        match request {
            Request::Count => Access::Read,
            Request::Fill { .. } | Request::End { .. } => Access::ReadModifyWrite,
        }
    }

    fn footprint(&self, request: &Request) -> Footprint {
        match request {
            Request::Fill { count, subkey_bytes, .. } => {
                Footprint::Subkeys((0..*count).map(|number| subkey(number, *subkey_bytes)).collect())
            }
            Request::Count => Footprint::All,
            Request::End { .. } => Footprint::Header,
        }
    }

    fn execute(&self, context: &Context, request: Request, cells: &mut Cells<'_>) -> usize {
        match request {
            Request::Fill { count, subkey_bytes, value_bytes } => {
                for number in 0..count {
                    cells.put_at(subkey(number, subkey_bytes), vec![b'x'; value_bytes], None);
                }
                count as usize
            }
            Request::Count => cells.all().count(),
            Request::End { after_ms } => {
                cells.put("ending", Some(context.now_ms + after_ms));
                0
            }
        }
    }
}

fn policy() -> BucketPolicy {
    let (engine, durability) = (EngineKind::Memory, Durability::None);
    BucketPolicy { service: "drawers".to_owned(), engine, durability, ..BucketPolicy::durable() }
}

#[tokio::test(flavor = "multi_thread")]
async fn request_changes_many_cells_or_none() {
    change_many_cells(policy()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn strong_request_changes_many_cells_or_none() {
    change_many_cells(BucketPolicy { service: "drawers".to_owned(), ..BucketPolicy::strong() }).await;
}

async fn change_many_cells(policy: BucketPolicy) {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path())
        .set("request_timeout_ms", 60_000)
        .service(&DRAWERS)
        .start()
        .await
        .expect("it starts");
    let drawers = node.create_bucket("drawers", policy).await.expect("a bucket");
    let fill = |count, subkey_bytes, value_bytes| {
        drawers.call(&DRAWERS, "key", Request::Fill { count, subkey_bytes, value_bytes })
    };
    assert_eq!(fill(100_000, 6, 1).await, Ok(100_000));
    for (refused, expected) in [
        (fill(100_000, 6, 1200).await, "split it (service \"drawers\")"),
        (fill(200_000, 6, 1200).await, "split it"),
        (fill(1, 4097, 1).await, "a subkey has at most 4096 bytes"),
        (fill(1, 65_536, 1).await, "a subkey has at most 4096 bytes"),
    ] {
        let error = refused.expect_err("it is refused");
        assert!(error.kind == ErrorKind::Invalid && error.message.contains(expected), "{error}");
        assert_eq!(drawers.call(&DRAWERS, "key", Request::Count).await, Ok(100_000), "nothing was changed");
    }
    assert_eq!(fill(1, 4096, 1).await, Ok(1));
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn cells_of_an_expired_key_are_removed() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).set("request_timeout_ms", 200).service(&DRAWERS).start().await;
    let node = node.expect("it starts");
    let drawers = node.create_bucket("drawers", policy()).await.expect("a bucket");
    let used = || member(&node).spaces().1.used;
    let empty = used();
    let fill = Request::Fill { count: 1_000, subkey_bytes: 6, value_bytes: 1_000 };
    drawers.call(&DRAWERS, "key", fill).await.expect("filled");
    let full = used();
    assert!(full > empty + 1_000_000, "{empty} {full}");
    drawers.call(&DRAWERS, "key", Request::End { after_ms: 300 }).await.expect("it will end");
    let removed = async {
        while used() > empty + full / 100 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), removed).await.expect("the cells are removed");
    assert_eq!(drawers.call(&DRAWERS, "key", Request::Count).await, Ok(0));
    node.shutdown().await.expect("it stops");
}
