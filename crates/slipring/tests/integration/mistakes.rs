//! Ordinary mistakes of a program. Each is an error without effect, and the node goes on.

use serde::{Deserialize, Serialize};
use slipring::prelude::*;

struct Cart;

static CART: Cart = Cart;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Request {
    Fill,
    Total,
    WriteInRead,
    ReadInBlindWrite,
    AllWithoutFootprint,
    UndeclaredRead,
    UndeclaredWrite,
    SubkeyOfOtherKey,
    PanicInAccess,
    PanicInFootprint,
    PanicInExecute,
}

impl Service for Cart {
    type Request = Request;
    type Response = i64;

    const NAME: &'static str = "cart";

    fn access(&self, request: &Request) -> Access {
        match request {
            Request::Total | Request::WriteInRead => Access::Read,
            Request::ReadInBlindWrite => Access::BlindWrite,
            Request::PanicInAccess => panic!("as the request demands"),
            _ => Access::ReadModifyWrite,
        }
    }

    fn footprint(&self, request: &Request) -> Footprint {
        match request {
            Request::Fill => Footprint::Subkeys(vec!["tea".into()]),
            Request::SubkeyOfOtherKey => Footprint::Keys(vec!["{ada}other".into()]),
            Request::PanicInFootprint => panic!("as the request demands"),
            _ => Footprint::Header,
        }
    }

    fn consumes(&self, _: &Request) -> bool {
        panic!("the request can do without this answer")
    }

    fn execute(&self, _: &Context, request: Request, cells: &mut Cells<'_>) -> i64 {
        if !matches!(request, Request::Total) {
            cells.add(1);
        }
        match request {
            Request::Fill | Request::UndeclaredWrite => cells.put_at("tea", "5", None),
            Request::AllWithoutFootprint => _ = cells.all(),
            Request::UndeclaredRead => _ = cells.at(b"tea"),
            Request::SubkeyOfOtherKey => cells.other(b"{ada}other").put_at("tea", "5", None),
            Request::PanicInExecute => panic!("as the request demands"),
            _ => {}
        }
        cells.integer().ok().flatten().unwrap_or(0)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mistake_of_a_service_fails_only_its_request() -> Result<(), Error> {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).service(&CART).start().await.expect("it starts");
    for (name, preset) in [("quorum", BucketPolicy::durable()), ("strong", BucketPolicy::strong())] {
        let carts = node.create_bucket(name, BucketPolicy { service: "cart".to_owned(), ..preset }).await?;
        carts.call(&CART, "{ada}", Request::Fill).await?;
        for (request, advice) in [
            (Request::WriteInRead, "in a read"),
            (Request::ReadInBlindWrite, "in a blind write"),
            (Request::AllWithoutFootprint, "`Footprint::All`"),
            (Request::UndeclaredRead, "`Service::footprint`"),
            (Request::UndeclaredWrite, "`Service::footprint`"),
            (Request::SubkeyOfOtherKey, "another key"),
            (Request::PanicInAccess, "panicked"),
            (Request::PanicInFootprint, "panicked"),
            (Request::PanicInExecute, "panicked"),
        ] {
            let alone = carts.call(&CART, "{ada}", request).await;
            let mut transaction = carts.transaction();
            let fill = transaction.add(&CART, "{ada}".into(), Request::Fill);
            let together = transaction.add(&CART, "{ada}".into(), request);
            transaction.run();
            for result in [alone, fill.await, together.await] {
                let error = result.expect_err(advice).to_string();
                assert!(error.contains(advice) && error.contains("\"cart\""), "{name}, {request:?}: {error}");
            }
            assert_eq!(carts.call(&CART, "{ada}", Request::Total).await, Ok(1), "{name}, {request:?}");
        }
    }
    node.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn handles_of_a_stopped_node_do_nothing() -> Result<(), Error> {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).service(&CART).start().await.expect("it starts");
    let strong = node.bucket("default")?;
    let cache = node.bucket("cache")?;
    let carts = BucketPolicy { service: "cart".to_owned(), ..BucketPolicy::durable() };
    let carts = node.create_bucket("carts", carts).await?;
    let mut transaction = carts.transaction();
    let added_before = transaction.add(&CART, "ada".into(), Request::Fill);
    node.clone().shutdown().await?;
    transaction.run();
    let results = [
        added_before.await.map(drop),
        carts.call(&CART, "ada", Request::Fill).await.map(drop),
        cache.set("key", "late").await,
        cache.get("key").await.map(drop),
        strong.set("key", "late").await,
        strong.hash("hash").set("field", "late").await.map(drop),
        strong.lock("lock").inspect().await.map(drop),
        strong.watch_all("", None).await.map(drop),
        node.create_bucket("late", BucketPolicy::durable()).await.map(drop),
    ];
    for (number, result) in results.into_iter().enumerate() {
        let error = result.expect_err("the node has stopped");
        assert!(
            error.kind == ErrorKind::Unavailable && error.message.contains("has stopped"),
            "{number}: {error}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn response_that_is_awaited_before_the_run_fails_the_transaction() -> Result<(), Error> {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).service(&CART).start().await.expect("it starts");
    let carts = BucketPolicy { service: "cart".to_owned(), ..BucketPolicy::durable() };
    let carts = node.create_bucket("carts", carts).await?;
    let mut transaction = carts.transaction();
    let early = transaction.add(&CART, "ada".into(), Request::Fill).await;
    let late = transaction.add(&CART, "ada".into(), Request::Fill);
    transaction.run();
    for result in [early, late.await] {
        assert!(
            result.is_err_and(|error| error.kind == ErrorKind::Invalid && error.message.contains("::run"))
        );
    }
    assert_eq!(carts.call(&CART, "ada", Request::Total).await, Ok(0));
    node.shutdown().await
}
