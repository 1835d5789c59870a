//! A ticket shop that contains its own replicated store.

mod service;
mod web;

use slipring::Node;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt::init();
    let address = std::env::var("TICKETS_ADDRESS").unwrap_or("127.0.0.1:8080".to_owned());
    let listener = TcpListener::bind(address).await?;
    let node = Node::builder("data").service(&service::TICKETS).server_ports().environment().start().await?;

    let routes = web::routes(node.clone());
    let mut terminate = signal(SignalKind::terminate())?;
    let watched = node.clone();
    let stop = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
            _ = watched.ended() => {}
        }
    };
    // Open requests still need the node, so the web server stops first.
    axum::serve(listener, routes).with_graceful_shutdown(stop).await?;
    Ok(node.shutdown().await?)
}
