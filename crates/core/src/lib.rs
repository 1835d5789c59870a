//! A Slipring node inside your process, with only the parts that you choose.

mod bucket;
mod builder;
pub mod collections;
pub mod events;
mod handles;
pub mod logs;
mod node;
pub mod scans;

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
