//! What all commands of the binary share: the values of flags, output, logins, and connections to a node.

#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic if the output is closed; `output` does not"
)]

pub mod connection;
pub mod credentials;
pub mod local;
pub mod output;
pub mod tls;
pub mod transfer;

pub use slipring_local::grammar;
