//! Handles for hashes, sets, sorted sets and lists. They use the same keys as Redis clients do.
//!
//! ```
//! use slipring_core::prelude::*;
//!
//! # async fn example(folder: &std::path::Path) -> Result<(), Box<dyn std::error::Error>> {
//! # let node = Node::builder(folder).start().await?;
//! let bucket = node.bucket("default")?;
//! let ada = bucket.hash("user:ada");
//! ada.set("mail", "ada@example.org").await?;
//! assert_eq!(ada.add("logins", 1).await?, 1);
//!
//! let scores = bucket.sorted_set("scores");
//! scores.insert_all([("ada", 7.0), ("grace", 9.5)]).await?;
//! assert_eq!(scores.highest(0..1).await?, [("grace".into(), 9.5)]);
//! # node.shutdown().await?;
//! # Ok(())
//! # }
//! # let folder = tempfile::tempdir().unwrap();
//! # tokio::runtime::Runtime::new().unwrap().block_on(example(folder.path())).unwrap();
//! ```
//!
//! A key without a value is an empty collection. [`Bucket::delete`] deletes a whole one.
//!
//! # Errors
//! Each method fails with `Invalid` if its key has another kind, if its reply would have more than 72 MiB, or if the bucket has no
//! such collections: lists need a strong bucket. Nothing is done then. The other errors are those of [`Bucket`].

use slipring_apps::collections::Key;
pub use slipring_apps::collections::{Hash, List, Page, Set, SortedSet};
use slipring_service::IntoBytes;

use crate::Bucket;

impl Bucket {
    /// The hash at a key.
    #[must_use]
    pub fn hash(&self, key: impl IntoBytes) -> Hash {
        Hash(self.key(key))
    }

    /// The set at a key. [`Bucket::set`] writes a string.
    #[must_use]
    pub fn members(&self, key: impl IntoBytes) -> Set {
        Set(self.key(key))
    }

    /// The sorted set at a key.
    #[must_use]
    pub fn sorted_set(&self, key: impl IntoBytes) -> SortedSet {
        SortedSet(self.key(key))
    }

    /// The list at a key of this bucket, which must be strong.
    #[must_use]
    pub fn list(&self, key: impl IntoBytes) -> List {
        List(self.key(key))
    }

    fn key(&self, key: impl IntoBytes) -> Key {
        Key::local(&self.node, self.id, key.into_bytes(), self.options)
    }
}
