//! The HTTP/1.1 client of nodes and commands: single requests, kept-alive connections, and streaming bodies.
//!
//! A caller that needs TLS or a Unix socket opens the stream itself, because each caller trusts different CAs.

mod body;
mod connection;
mod error;
mod request;
mod response_first;
#[cfg(test)]
mod tests;

pub use body::{RequestBody, ResponseBody};
pub use connection::{Connection, Duplex};
pub use error::NoResponse;
pub use request::{Limits, connect, send, send_over};
