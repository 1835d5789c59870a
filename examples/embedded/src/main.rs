//! A store inside the process. Each run adds one visit: `cargo run --package slipring-example-embedded`.
//!
//! With `SLIPRING_DATA`, `SLIPRING_PEER_PORT` and `SLIPRING_JOIN`, it becomes a member of a cluster.

use slipring_core::prelude::*;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::builder("slipring-embedded").environment().start().await?;
    let bucket = node.bucket("default")?;
    let visits = bucket.add("visits", 1).await?;
    bucket.set_json("last", &("visit", visits)).await?;
    println!("visit {visits}; the store is in ./slipring-embedded");
    node.shutdown().await?;
    Ok(())
}
