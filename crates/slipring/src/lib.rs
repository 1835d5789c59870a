//! Slipring inside your process: a replicated key-value store, and a framework for services of your own.
//!
//! A [`Node`] keeps its data in a folder. Alone, it is an embedded store. With other nodes, it is a cluster without a
//! master, and every node answers every request.
//!
//! ```
//! use slipring::prelude::*;
//!
//! # async fn example(folder: &std::path::Path) -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::builder(folder).start().await?;
//! let users = node.bucket("default")?;
//! users.set("ada", "Lovelace").await?;
//! assert_eq!(users.get("ada").await?.as_deref(), Some(&b"Lovelace"[..]));
//! node.shutdown().await?;
//! # Ok(())
//! # }
//! # let folder = tempfile::tempdir().unwrap();
//! # tokio::runtime::Runtime::new().unwrap().block_on(example(folder.path())).unwrap();
//! ```
//!
//! | type | purpose |
//! |---|---|
//! | [`Builder`] | configures a node: its cluster, ports, TLS and services |
//! | [`Node`] | a running node: buckets, locks, queues, metrics and its stop |
//! | [`Bucket`] | reads and writes the keys of one bucket |
//! | [`Entity`](entity::Entity) | typed state for each key, with an alarm and an outbox |
//! | [`Service`](service::Service) | a data type of your own, which Slipring replicates |
//! | [`Error`] | the failure of a request; its [`kind`](ErrorKind) tells whether to retry |
//!
//! The [`prelude`] imports them.
//!
//! Pass a service of your own to [`Builder::service`]. Its requests also arrive as JSON over HTTP and gRPC, and as Redis commands if
//! it has some. `main_with` runs the whole command line of `slipring` with it.
//!
//! This crate has all parts of a node. A small program depends on `slipring-core` instead, and chooses among its features.

/// Compiles the programs in the guides for authors.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/use/library.md")]
#[doc = include_str!("../../../docs/use/cluster-api.md")]
#[doc = include_str!("../../../docs/use/entities.md")]
#[doc = include_str!("../../../docs/use/transports.md")]
#[doc = include_str!("../../../docs/use/versions.md")]
mod guide {}

pub use slipring_core::{
    Addresses, Bucket, BucketPolicy, BucketSpec, BucketWatch, Builder, CallOptions, Changed, ClusterStatus,
    DatabaseNumber, Error, ErrorKind, Federation, FederationStatus, Holding, IntoBytes, Lag, LimitDecision,
    Lock, Message, Nearest, NewMessage, Node, Queue, QueueStats, RateLimiter, Receipt, RemoteBucket, Sent,
    StartError, TestCluster, Transaction, Watch, WatchCursor, Watched, blobs, collections, discovery, entity,
    events, logs, names, policy, prelude, scans, service, transport, txn,
};

/// Runs the command line of `slipring` in this process, and returns its exit code. `program` adds your services to the node.
///
/// ```no_run
/// # use slipring_example_scores::SCORES;
/// fn main() -> std::process::ExitCode {
///     slipring::main_with(|builder| builder.service(&SCORES))
/// }
/// ```
///
/// Flags, variables and the configuration file override the settings that `program` makes. Call this first in `main`, without
/// a runtime: it starts its own threads and its own log. Needs the feature `server`.
#[cfg(feature = "server")]
pub fn main_with(program: impl FnOnce(Builder) -> Builder + 'static) -> std::process::ExitCode {
    slipring_server::main(Box::new(program))
}
