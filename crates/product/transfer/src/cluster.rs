//! What a transfer asks the HTTP port.

use bytes::Bytes;
use serde_json::Value;

/// The cluster that keys are imported into, or exported from.
pub trait Cluster {
    /// The buckets, as `GET /v1/buckets` describes them.
    fn bucket_list(&self) -> anyhow::Result<Vec<Value>>;

    /// The Redis addresses of the nodes, beginning with those that the user has given.
    fn redis_addresses(&self, given: Vec<String>) -> anyhow::Result<Vec<String>>;

    /// Calls `each` with the pages of the keys of a global bucket whose writes other clusters may lack.
    fn unsent_keys(
        &self,
        bucket: &str,
        each: &mut dyn FnMut(&[Bytes]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()>;
}
