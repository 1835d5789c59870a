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
//! | [`Entity`](entity::Entity) | typed state for each key, with an alarm and an outbox |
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
    not(all(
        feature = "s3",
        feature = "backups",
        feature = "telemetry",
        feature = "toml",
        feature = "internals"
    )),
    allow(
        dead_code,
        unused_variables,
        reason = "the start prepares all ports alike, also those that a build cannot serve"
    )
)]
#![cfg_attr(
    not(feature = "internals"),
    allow(unreachable_pub, unused_imports, reason = "only `host` exports what the command line needs")
)]

mod bucket;
mod builder;
mod certificate;
#[cfg(feature = "redis")]
pub mod collections;
pub mod entity;
mod error;
pub mod events;
mod handles;
mod hooks;
#[cfg(feature = "internals")]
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
mod test_cluster;
mod transaction;

pub use bucket::Bucket;
pub use builder::Builder;
pub use error::StartError;
pub use node::{DatabaseNumber, Node};
#[cfg(feature = "federation")]
pub use slipring_apps::federation::{ClusterStatus, Federation, FederationStatus, Lag};
pub use slipring_apps::limiter::{LimitDecision, RateLimiter};
pub use slipring_apps::lock::{Holding, Lock};
pub use slipring_apps::queue::{Message, NewMessage, Queue, Receipt, Sent, Stats as QueueStats};
#[cfg(feature = "http")]
pub use slipring_apps::regions::{Nearest, RemoteBucket};
pub use slipring_model::{BucketPolicy, BucketSpec, Error, ErrorKind};
pub use slipring_node::{BucketWatch, CallOptions, Changed, Watch, WatchCursor, Watched};
pub use slipring_ring::Addresses;
pub use slipring_service::IntoBytes;
pub use test_cluster::TestCluster;
pub use transaction::Transaction;

/// Large values, from [`Node::blobs`].
#[cfg(feature = "blobs")]
pub mod blobs {
    pub use slipring_apps::blobs::{
        Attributes, Blob, BlobBucket, BlobError, Condition, Info, Listing, Part, Reader, Upload, UploadId,
        Writer,
    };
}

/// Sources of addresses, for [`Builder::discover`] and for the rendezvous of a federation.
pub mod discovery {
    pub use slipring_discovery::Discovery;
}

/// Names that are unique over all clusters, from [`Node::names`].
#[cfg(feature = "federation")]
pub mod names {
    pub use slipring_apps::names::{Inspection, Listed, Listing, Names, Owner, Put, Reading};
}

/// The choices in a [`BucketPolicy`], and the id of a bucket.
pub mod policy {
    pub use slipring_model::Together;
    pub use slipring_model::bucket::{
        BucketScope, ConflictResolution, Durability, EngineKind, Eviction, LimitScope, OnConflict, OnFull,
        QuorumMode, ReadMode, ReplicaCount, Replication,
    };
}

/// Data types of your own: a [`Service`](service::Service), and the types of its methods.
pub mod service {
    pub use slipring_service::{
        Access, Cells, Consistency, Context, Cursor, Envelope, EventClass, Footprint, KeyEvent, Lookup,
        Query, RedisCall, RedisCommand, RedisReply, RedisRequest, Search, Service, Value, redis_flags,
    };
}

/// Transactions with conditions, for [`Bucket::txn`].
pub mod txn {
    pub use slipring_apps::txn::{Action, Condition, Found, Operation, Outcome, Refusal, Reply, Test, Txn};
}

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

    pub use crate::entity::{Entity, EntityContext};
    pub use crate::{Bucket, Builder, Node};
}
