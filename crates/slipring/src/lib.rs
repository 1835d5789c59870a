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

/// Compiles the programs in the guides for authors.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/use/library.md")]
#[doc = include_str!("../../../docs/use/transports.md")]
mod guide {}

pub use slipring_core::*;
