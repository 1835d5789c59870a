//! A service with cells that expire gives the same replies in a quorum bucket and in a strong one.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring::prelude::*;
use slipring::service::Query;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PATIENCE: Duration = Duration::from_secs(60);

/// Each key is a show, and each cell a seat that somebody holds.
struct Seats;

static SEATS: Seats = Seats;

#[derive(Clone, Serialize, Deserialize)]
enum Request {
    Hold { seat: String, for_ms: u64 },
    Free { seat: String },
    Name,
    Count,
    FirstTwo,
}

impl Service for Seats {
    type Request = Request;
    type Response = usize;

    const NAME: &'static str = "seats";

    fn access(&self, request: &Request) -> Access {
        match request {
            Request::Count | Request::FirstTwo => Access::Read,
            _ => Access::ReadModifyWrite,
        }
    }

    fn footprint(&self, request: &Request) -> Footprint {
        match request {
            Request::Hold { seat, .. } | Request::Free { seat } => {
                Footprint::Subkeys(vec![seat.clone().into()])
            }
            Request::FirstTwo => Footprint::First(Search { from: Bytes::new(), limit: 2 }),
            Request::Name | Request::Count => Footprint::Header,
        }
    }

    fn query(&self, request: &Request) -> Option<Query> {
        matches!(request, Request::Count).then(|| Query::first(0))
    }

    fn sort_key(&self, seat: &[u8], _: &[u8]) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(seat))
    }

    fn execute(&self, context: &Context, request: Request, cells: &mut Cells<'_>) -> usize {
        match request {
            Request::Hold { seat, for_ms } => cells.put_at(seat, "held", Some(context.now_ms + for_ms)),
            Request::Free { seat } => cells.remove_at(seat),
            Request::Name => cells.put("a name", None),
            Request::Count => return cells.count(),
            Request::FirstTwo => return cells.found().count(),
        }
        0
    }

    fn redis_commands(&self) -> &'static [RedisCommand<Self>] {
        &[
            RedisCommand {
                name: "seat.hold",
                arguments: "key seat",
                summary: "Holds a seat for an hour.",
                since: "1.0.0",
                flags: redis_flags::READS_AND_UPDATES,
                run: |call| {
                    Ok(RedisRequest::new(Request::Hold { seat: call.text(0), for_ms: HOUR_MS }, number))
                },
            },
            RedisCommand {
                name: "seat.count",
                arguments: "key",
                summary: "Counts the seats.",
                since: "1.0.0",
                flags: redis_flags::READS,
                run: |_| Ok(RedisRequest::new(Request::Count, number)),
            },
            RedisCommand {
                name: "seat.first",
                arguments: "key",
                summary: "Counts the first two seats.",
                since: "1.0.0",
                flags: redis_flags::READS,
                run: |_| Ok(RedisRequest::new(Request::FirstTwo, number)),
            },
        ]
    }
}

const HOUR_MS: u64 = 3_600_000;

fn number(count: usize) -> RedisReply {
    RedisReply::Integer(count as i64)
}

/// The lines of the replies to some commands, joined by spaces.
async fn ask(port: SocketAddr, database: u32, commands: &[&str]) -> String {
    let mut stream = TcpStream::connect(port).await.expect("it serves");
    let request = format!("SELECT {database}\r\n{}\r\nQUIT\r\n", commands.join("\r\n"));
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut replies = String::new();
    stream.read_to_string(&mut replies).await.expect("it answers");
    let replies = replies.strip_prefix("+OK\r\n").and_then(|rest| rest.strip_suffix("\r\n+OK\r\n"));
    replies.expect("SELECT and QUIT succeed").replace("\r\n", " ")
}

async fn check_bucket(node: &Node, name: &str, policy: BucketPolicy) -> Result<(), Error> {
    let bucket = node.create_bucket(name, BucketPolicy { service: "seats".to_owned(), ..policy }).await?;
    let port = node.redis_address().expect("the port is open");
    let database = node.bucket_named(name).expect("it was created").0;
    let hold = |show: &'static str, seat: &str, for_ms| {
        bucket.call(&SEATS, show, Request::Hold { seat: seat.to_owned(), for_ms })
    };

    hold("open", "a", HOUR_MS).await?;
    let queue =
        ["MULTI", "SEAT.COUNT open", "SEAT.HOLD open b", "SEAT.COUNT open", "SEAT.FIRST open", "EXEC"];
    let replies = ask(port, database, &queue).await;
    assert_eq!(replies, "+OK +QUEUED +QUEUED +QUEUED +QUEUED *4 :1 :0 :2 :2", "{name}");

    let mut transaction = bucket.transaction();
    let requests =
        [Request::FirstTwo, Request::Free { seat: "a".to_owned() }, Request::Count, Request::FirstTwo];
    let calls = requests.map(|request| transaction.add(&SEATS, "open".into(), request));
    transaction.run();
    for (call, expected) in calls.into_iter().zip([2, 0, 1, 1]) {
        assert_eq!(call.await?, expected, "{name}");
    }

    // Only `over` goes: the others keep a cell, have a value, or have lost their last cell to a request.
    hold("freed", "a", HOUR_MS).await?;
    bucket.call(&SEATS, "freed", Request::Free { seat: "a".to_owned() }).await?;
    bucket.call(&SEATS, "named", Request::Name).await?;
    for (show, seat) in [("open", "c"), ("named", "a"), ("over", "a"), ("over", "b")] {
        hold(show, seat, 1).await?;
    }
    let ended = async {
        while ask(port, database, &["DBSIZE", "KEYS over"]).await != ":3 *0" {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(PATIENCE, ended).await.unwrap_or_else(|_| panic!("the key stays in {name}"));

    hold("over", "c", HOUR_MS).await?;
    assert_eq!(ask(port, database, &["DBSIZE", "SEAT.COUNT over"]).await, ":4 :1", "{name}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn both_kinds_of_bucket_count_in_transactions_and_end_expired_keys() -> Result<(), Error> {
    let folder = tempfile::tempdir().expect("a folder");
    let builder = Node::builder(folder.path()).redis(([127, 0, 0, 1], 0).into()).service(&SEATS);
    let node = builder.start().await.expect("it starts");
    check_bucket(&node, "quorum", BucketPolicy::durable()).await?;
    check_bucket(&node, "strong", BucketPolicy::strong()).await?;
    node.shutdown().await
}
