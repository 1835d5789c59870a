//! The catalog of a bucket of blobs: their names, their uploads, and the places of their shards.
//!
//! An upload writes a **stream** of extents. The stream is open until a blob or a part takes it, or until it is abandoned. Streams
//! share no extent, so nothing is counted: a stream without an owner goes to the trash.
//!
//! Invariant: a record names a shard before its first byte is sent, and never again once it has stopped naming it.
//!
//! Pure: no sockets, files, threads, clocks or randomness.

mod extents;
mod names;
mod record;
mod request;
mod service;
mod tables;
#[cfg(test)]
mod tests;
mod trash;
mod uploads;

pub use record::{
    Attributes, Body, Coding, Extent, ExtentId, Id, Info, Part, Shard, ShardId, Stream, Totals, Upload,
    Written,
};
pub use request::{Answer, Call, Condition, Refusal, Request};
pub use service::{CATALOG, Catalog, KEY};
