//! One node with the leaderboard: `cargo run --package slipring-example-leaderboard -- FOLDER [PEER...]`.
//!
//! The first node starts a cluster. The others join it by its peer address. Each prints its addresses.

use slipring::prelude::*;
use slipring_example_leaderboard::LEADERBOARD;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let folder =
        arguments.next().ok_or("name a folder for the data, and the peer address of another node")?;
    let any = "127.0.0.1:0".parse()?;
    let builder = Node::builder(folder).serve_redis(any).serve_http(any).service(&LEADERBOARD);
    let node = arguments.fold(builder, |builder, peer| builder.join(&peer)).start().await?;
    if node.bucket("boards").is_err() {
        let policy = BucketPolicy { service: "leaderboard".to_owned(), ..BucketPolicy::durable() };
        node.create_bucket("boards", policy).await?;
    }
    let bucket = node.bucket_named("boards").ok_or("the bucket was deleted")?.0;
    let [redis, http] = [node.redis_address(), node.http_address()].map(|at| at.unwrap_or(any));
    println!("peers {} redis {redis} bucket {bucket} http {http}", node.addresses().peer);
    tokio::signal::ctrl_c().await?;
    Ok(node.shutdown().await?)
}
