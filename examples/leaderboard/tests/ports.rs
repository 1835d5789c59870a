//! The leaderboard through the ports of a node.

use std::net::SocketAddr;

use slipring::prelude::*;
use slipring_example_leaderboard::{LEADERBOARD, Request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

async fn ask(address: Option<SocketAddr>, request: &str) -> String {
    let mut stream = TcpStream::connect(address.expect("the port is open")).await.expect("it serves");
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("it answers");
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn board_is_ranked_for_every_client() {
    let folder = tempfile::tempdir().expect("a folder");
    let any: SocketAddr = ([127, 0, 0, 1], 0).into();
    let node = Node::builder(folder.path()).serve_redis(any).serve_http(any).service(&LEADERBOARD);
    let node = node.start().await.expect("it starts");
    let policy = BucketPolicy { service: "leaderboard".to_owned(), ..BucketPolicy::durable() };
    let boards = node.create_bucket("boards", policy).await.expect("a bucket");
    let raise = |player: &str, score| Request::Raise { player: player.to_owned(), score };
    for (player, score) in [("ada", 5), ("bob", 7), ("ada", 3)] {
        boards.call(&LEADERBOARD, "chess", raise(player, score)).await.expect("it is raised");
    }
    let bucket = node.bucket_named("boards").expect("it exists").0;
    let commands =
        format!("SELECT {bucket}\r\nBOARD.RAISE chess eve 9\r\nBOARD.TOP chess 2\r\nDBSIZE\r\nQUIT\r\n");
    let replies = ask(node.redis_address(), &commands).await;
    assert_eq!(replies, "+OK\r\n:9\r\n*4\r\n$3\r\neve\r\n:9\r\n$3\r\nbob\r\n:7\r\n:1\r\n+OK\r\n");
    let body = r#"{"Top":{"count":9}}"#;
    let request = format!(
        "POST /v1/services/leaderboard/boards/chess HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let ranking = ask(node.http_address(), &request).await;
    assert!(ranking.ends_with(r#"[["eve",9],["bob",7],["ada",5]]"#), "{ranking}");
    assert_eq!(boards.call(&LEADERBOARD, "chess", Request::Reset).await, Ok(Vec::new()));
    assert_eq!(boards.call(&LEADERBOARD, "chess", Request::Top { count: 9 }).await, Ok(Vec::new()));
    let long = boards.call(&LEADERBOARD, "chess", raise(&"x".repeat(5_000), 1)).await;
    assert!(long.is_err_and(|error| error.message.contains("at most 4096 bytes")));
    node.shutdown().await.expect("it stops");
}
