//! The HTTP port of a node, which gRPC shares: buckets, the cluster, and requests of any service as JSON.
//!
//! An application adds its own HTTP routes and gRPC services as [`Routes`]. The port itself knows no application.

mod access;
pub mod base64;
mod bodies;
mod body;
mod buckets;
mod bytes_field;
mod call_options;
mod channels;
mod connections;
mod cors;
mod dashboard;
mod decoded;
mod disconnection;
mod error_format;
mod explorer;
mod failure;
pub mod grpc;
mod guard;
mod hosts;
mod json;
mod key_path;
mod key_usage;
mod layout;
mod measured;
mod memory;
mod openapi;
mod parameters;
mod policy;
mod port;
mod refusal;
mod registry;
mod router;
mod routes;
mod services;
mod side_port;
mod status;
mod stream;
mod tokens;
mod users;
mod watch;
mod watch_pages;

pub use buckets::bucket_of;
pub use bytes_field::bytes_field;
pub use call_options::{Options, milliseconds, number};
pub use failure::Failure;
pub use hosts::{HostName, Hosts, Origin};
pub use json::{JsonBody, RawBody, parse_json};
pub use key_path::{KeyEncoding, KeyPath};
pub use measured::MayWait;
pub use parameters::Parameters;
pub use port::{serve, serve_with_local};
pub use routes::Routes;
pub use side_port::{Client, Protocol, SidePort};
