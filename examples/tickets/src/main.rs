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

    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    let server = axum::serve(listener, web::routes(node.clone())).with_graceful_shutdown(stop);
    let outcome = tokio::select! {
        served = server => served.map_err(Into::into),
        // For instance, the disk has failed.
        reason = node.ended() => Err(reason.into()),
    };
    // Open requests need the node, so it stops after the web server.
    node.shutdown().await?;
    outcome
}
