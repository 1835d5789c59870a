//! What a transfer asks the HTTP port.

use std::fmt;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use serde_json::Value;
use slipring_interchange::native::{Native, NodeRequest, Page};
use slipring_interchange::{Bucket, quoted};
use slipring_model::{BucketId, Position};

use crate::transfer::progress::now_ms;

const UNREADABLE: &str = "cannot read the answer of the node; use its release of slipring";

/// The cluster that keys are imported into, or exported from.
pub trait Cluster {
    /// The buckets, as `GET /v1/buckets` describes them.
    fn bucket_list(&self) -> anyhow::Result<Vec<Value>>;

    /// The number of databases that get a bucket at their first use.
    fn reserved_databases(&self) -> anyhow::Result<u32>;

    /// The Redis addresses of the nodes, beginning with those that the user has given.
    fn redis_addresses(&self, given: Vec<String>) -> anyhow::Result<Vec<String>>;

    /// The HTTP ports of the members. `limit` is the timeout of a step, and of its retries.
    fn nodes(&self, limit: Duration) -> Box<dyn Nodes + '_>;

    /// Calls `each` with the pages of the keys of a global bucket whose writes other clusters may lack.
    fn unsent_keys(
        &self,
        bucket: &str,
        each: &mut dyn FnMut(&[Bytes]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()>;
}

/// Any node of the cluster.
pub trait Nodes {
    /// Sends an encoded request, and repeats it on other nodes after a failure. The error may be [`Unsupported`].
    fn step(&mut self, request: &[u8]) -> anyhow::Result<Vec<u8>>;

    /// Reads a quorum bucket as a backup does. A node of 0.1.2 offers that, but only to administrators.
    /// The answer encodes the records and the next position.
    fn backup_page(&mut self, bucket: BucketId, from: Position) -> anyhow::Result<Vec<u8>>;
}

/// The node has no steps for transfers, or the user may not take them.
#[derive(Debug)]
pub struct Unsupported(pub String);

impl dyn Nodes + '_ {
    pub(crate) fn read(&mut self, bucket: &Bucket, from: Position) -> anyhow::Result<Page> {
        let page = match self.step(&postcard::to_stdvec(&(&bucket.name, NodeRequest::Read(from)))?) {
            Ok(answer) => postcard::from_bytes(&answer).context(UNREADABLE),
            Err(error) if error.is::<Unsupported>() && bucket.shards.is_none() => {
                self.backup_page(BucketId(bucket.id), from).and_then(|answer| {
                    let (records, next) = postcard::from_bytes(&answer).context(UNREADABLE)?;
                    Ok(Page { records, next, forbidden_keys: 0, now_ms: now_ms() })
                })
            }
            Err(error) => Err(error),
        };
        page.with_context(|| {
            format!(
                "cannot read all of bucket \"{}\" (--scan exports the keys that one replica lists)",
                bucket.name
            )
        })
    }

    pub(crate) fn write(&mut self, bucket: &Bucket, native: Native) -> anyhow::Result<()> {
        let key = quoted(&native.key);
        let request = postcard::to_stdvec(&(&bucket.name, NodeRequest::Write(native)))?;
        self.step(&request).map(drop).with_context(|| format!("cannot write the key {key}"))
    }
}

impl fmt::Display for Unsupported {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the node is older than 0.1.3, or the user lacks a right: {}", self.0)
    }
}

impl std::error::Error for Unsupported {}
