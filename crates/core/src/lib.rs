//! A Slipring node inside your process, with only the parts that you choose. The crate `slipring` has all of them.
//!
//! A [`Node`] keeps its data in a folder. Alone, it is an embedded store. With other nodes, it is a cluster without a
//! master, and every node answers every request.
//!
//! ```
//! use slipring_core::prelude::*;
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
//! | [`Service`](service::Service) | a data type of your own, which Slipring replicates |
//! | [`Error`] | the failure of a request; its [`kind`](ErrorKind) tells whether to retry |
//!
//! The [`prelude`] imports them.
//!
//! # Features
//!
//! Without any, a node has the ring, membership, replication, TLS between nodes, keys and values, locks, queues and transactions.
//!
//! | feature | adds |
//! |---|---|
//! | `redis` | the Redis ports, and the handles of collections |
//! | `lua` | scripts and functions of Redis |
//! | `http` | the port for HTTP and gRPC, which the commands of `slipring` use |
//! | `federation` | links to other clusters, and unique names |
//! | `logs` | audit logs |
//! | `blobs`, `s3` | blobs, and their S3 port |
//! | `backups` | scheduled backups |
//! | `telemetry` | the export to OpenTelemetry |
//! | `toml` | configuration files |
//! | `dns`, `registries`, `etcd`, `zookeeper`, `kubernetes`, `libp2p` | sources of addresses; host names need none |
//! | `old-formats` | opens the folders of release 0.1.2 and before |

#![cfg_attr(
    not(all(feature = "s3", feature = "backups", feature = "telemetry", feature = "toml")),
    allow(
        dead_code,
        unused_variables,
        reason = "the start prepares all ports alike, also those that a build cannot serve"
    )
)]

mod bucket;
mod builder;
mod certificate;
#[cfg(feature = "redis")]
pub mod collections;
mod error;
pub mod events;
mod handles;
mod hooks;
pub mod host;
mod lifecycle;
#[cfg(feature = "logs")]
pub mod logs;
mod machine_memory;
mod node;
mod open_files;
mod port_tls;
mod reload;
pub mod scans;
mod settings;
mod start;

pub use bucket::Bucket;
pub use builder::Builder;
pub use error::StartError;
pub use node::Node;
pub use slipring_apps::WAIT_MAX;
#[cfg(feature = "blobs")]
pub use slipring_apps::blobs;
#[cfg(feature = "federation")]
pub use slipring_apps::federation::{ClusterStatus, Federation, FederationStatus, Lag};
pub use slipring_apps::lock::{Holding, Lock};
#[cfg(feature = "federation")]
pub use slipring_apps::names;
pub use slipring_apps::queue::{Message, NewMessage, Queue, Receipt, Sent, Stats as QueueStats};
#[cfg(feature = "http")]
pub use slipring_apps::regions::{Nearest, RemoteBucket};
pub use slipring_apps::txn;
pub use slipring_discovery as discovery;
pub use slipring_model::{BucketName, BucketPolicy, BucketSpec, Error, ErrorKind, bucket as policy};
pub use slipring_node::{
    BucketWatch, CallOptions, Changed, Settings, Transaction, Watch, WatchCursor, Watched,
};
pub use slipring_service as service;

/// Transports for [`Builder::transport`].
pub mod transport {
    #[cfg(feature = "libp2p")]
    pub use slipring_transport::Libp2pTransport;
    pub use slipring_transport::{PeerStream, StreamTransport};
}

/// The names that most programs need.
pub mod prelude {
    pub use bytes::Bytes;
    pub use slipring_model::{BucketPolicy, Error, ErrorKind};
    pub use slipring_node::CallOptions;
    pub use slipring_service::{
        Access, Cells, Consistency, Context, Footprint, RedisCall, RedisCommand, RedisReply, RedisRequest,
        Search, Service, Value, redis_flags,
    };

    pub use crate::{Bucket, Builder, Node};
}
