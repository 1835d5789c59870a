//! Runs the auctions, and prints their results. Any number of copies form one cluster.

use std::time::Duration;

use auctions::Auction;
use slipring::prelude::*;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::builder("data").entity::<Auction>().server_ports().environment().start().await?;
    let printing = async {
        while let Err(error) = print_results(&node).await {
            eprintln!("{error}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => Ok(node.clone().shutdown().await?),
        reason = node.ended() => Err(reason.into()),
        () = printing => Ok(()),
    }
}

async fn print_results(node: &Node) -> Result<(), Error> {
    let results = node.queue("results").await?;
    loop {
        let messages = results.receive(100, Duration::from_secs(30), Duration::from_secs(60)).await?;
        for message in &messages {
            println!("{}", String::from_utf8_lossy(&message.body));
        }
        if !messages.is_empty() {
            results.acknowledge(messages.into_iter().map(|message| message.receipt)).await?;
        }
    }
}
