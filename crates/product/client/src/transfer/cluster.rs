//! What a transfer asks the HTTP port.

use std::fmt;

use anyhow::Context;
use bytes::Bytes;
use serde_json::Value;
use slipring_interchange::native::{Native, NodeRequest, Page};
use slipring_interchange::{Bucket, quoted};
use slipring_model::Position;

const UNREADABLE: &str = "cannot read the answer of the node; use its release of slipring";

/// The cluster that keys are imported into, or exported from.
pub trait Cluster {
    /// The buckets, as `GET /v1/buckets` describes them.
    fn bucket_list(&self) -> anyhow::Result<Vec<Value>>;

    /// The number of databases that get a bucket at their first use.
    fn reserved_databases(&self) -> anyhow::Result<u32>;

    /// The Redis addresses of the nodes, beginning with those that the user has given.
    fn redis_addresses(&self, given: Vec<String>) -> anyhow::Result<Vec<String>>;

    /// Sends an encoded request, and repeats it on other nodes after a failure. The error may be [`Forbidden`] or a [`Conflict`].
    fn step(&self, request: &[u8]) -> anyhow::Result<Vec<u8>>;

    /// Calls `each` with the pages of the keys of a global bucket whose writes other clusters may lack.
    fn unsent_keys(
        &self,
        bucket: &str,
        each: &mut dyn FnMut(&[Bytes]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()>;
}

/// The user may not take the steps of a transfer.
#[derive(Debug)]
pub struct Forbidden(pub String);

/// The state of the bucket does not allow a step.
#[derive(Debug)]
pub struct Conflict(pub String);

impl dyn Cluster + '_ {
    pub(crate) fn read(&self, bucket: &Bucket, from: Position) -> anyhow::Result<Page> {
        let answer = self.step(&postcard::to_vec(&(&bucket.name, NodeRequest::Read(from)))?);
        let page = answer.and_then(|answer| postcard::from_bytes(&answer).context(UNREADABLE));
        page.with_context(|| {
            format!(
                "cannot read all of bucket \"{}\" (--scan exports the keys that one replica lists)",
                bucket.name
            )
        })
    }

    pub(crate) fn write(&self, bucket: &Bucket, native: Native) -> anyhow::Result<()> {
        let key = quoted(&native.key);
        let request = postcard::to_vec(&(&bucket.name, NodeRequest::Write(native)))?;
        self.step(&request).map(drop).with_context(|| format!("cannot write the key {key}"))
    }
}

impl fmt::Display for Forbidden {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the user lacks a right: {}", self.0)
    }
}

impl std::error::Error for Forbidden {}

impl fmt::Display for Conflict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for Conflict {}
