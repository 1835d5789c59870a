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
//! A service of your own is a type that implements [`Service`](service::Service). Pass it to [`Builder::service`]. Its
//! requests also arrive as JSON over HTTP and gRPC, and as Redis commands if it has some.

mod bucket;
mod builder;
pub mod collections;
/// Compiles the programs in the guides for authors.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/use/library.md")]
#[doc = include_str!("../../../docs/use/transports.md")]
mod guide {}

mod handles;
pub mod logs;
mod node;

pub use bucket::Bucket;
pub use builder::{Builder, StartError};
pub use node::Node;
pub use slipring_apps::WAIT_MAX;
pub use slipring_apps::blobs;
pub use slipring_apps::federation::{ClusterStatus, Federation, FederationStatus, Lag};
pub use slipring_apps::lock::{Holding, Lock};
pub use slipring_apps::names;
pub use slipring_apps::queue::{Message, NewMessage, Queue, Receipt, Sent, Stats as QueueStats};
pub use slipring_apps::regions::{Nearest, RemoteBucket};
pub use slipring_apps::txn;
pub use slipring_discovery as discovery;
pub use slipring_model::{BucketName, BucketPolicy, BucketSpec, Error, ErrorKind, bucket as policy};
pub use slipring_node::{CallOptions, Changed, Settings, Transaction, Watch, Watched};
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
