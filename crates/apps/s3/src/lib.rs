//! The S3 port: the protocol of Amazon S3 on the buckets of blobs.
//!
//! Reading order:
//! - `target`, `signature` and `operation` read the head of a request. `chunks` and `payload` check its body.
//! - `gateway` logs the client in, and makes a `call` of the request.
//! - `buckets`, `download`, `upload`, `deletion`, `listing` and `multipart` have the operations.
//!
//! The blobs check the rights of the caller. This crate must not know their shards or their records.

mod buckets;
mod call;
mod checksum;
mod chunks;
mod conditions;
mod deletion;
mod download;
mod error;
mod gateway;
mod listing;
mod metadata;
mod metrics;
mod multipart;
mod operation;
mod payload;
mod range;
mod request_body;
mod response;
mod signature;
mod target;
mod text;
mod upload;
mod xml;

pub use gateway::protocol;
