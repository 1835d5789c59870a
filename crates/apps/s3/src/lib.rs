//! The S3 port: the protocol of Amazon S3 on the buckets of blobs.
//!
//! Reading order:
//! - `addressing`, `target`, `signature` and `operation` read the head of a request. `chunks` and `payload` check its body.
//! - `form_data`, `form_policy`, `cors`, `policy`, `lifecycle` and `tags` parse the documents of clients, without IO.
//! - `gateway` asks `login` for the caller, and makes a `call` of the request.
//! - `buckets`, `settings`, `download`, `attributes`, `acl`, `upload`, `form`, `deletion`, `listing` and `multipart` have the operations.
//!
//! The blobs check the rights of the caller. This crate must not know their shards or their records.

mod acl;
mod addressing;
mod attributes;
mod buckets;
mod call;
mod checksum;
mod chunks;
mod conditions;
mod cors;
mod deletion;
mod download;
mod error;
mod form;
mod form_data;
mod form_policy;
mod gateway;
mod lifecycle;
mod listing;
mod login;
mod metadata;
mod metrics;
mod multipart;
mod operation;
mod parts;
mod payload;
mod policy;
mod range;
mod request_body;
mod response;
mod settings;
mod signature;
mod tags;
mod target;
mod text;
mod upload;
mod xml;

pub use addressing::Addressing;
pub use gateway::protocol;
