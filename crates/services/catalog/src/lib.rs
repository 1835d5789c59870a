//! The catalog of a bucket of blobs: their names, their uploads, and the places of their shards.
//!
//! An upload writes a **stream** of extents. The stream is open until a blob or a part takes it, or until it is abandoned. Streams
//! share no extent, and a stream without an owner goes to the trash. Downloads delay that with `pins`, and backups with `snapshots`.
//!
//! Invariant: a record names a shard before its first byte is sent, and never again once it has stopped naming it.
//!
//! Pure: no sockets, files, threads, clocks or randomness.

mod bodies;
pub mod erasure;
mod extents;
mod journal;
mod lifecycle;
mod names;
mod pins;
mod record;
mod request;
mod service;
mod settings;
mod snapshots;
mod tables;
mod tags;
#[cfg(test)]
mod tests;
mod trash;
mod uploads;

pub use lifecycle::{DAY_MS, Expiry, Lifecycle, LifecycleRule};
pub use record::{
    Action, Actor, Attributes, Body, Coding, Event, Extent, ExtentId, Id, Info, Part, Shard, ShardId, Stream,
    Totals, Upload, Written,
};
pub use request::{Answer, Call, Condition, Refusal, Request};
pub use service::{CATALOG, Catalog, KEY};
pub use settings::BucketSettings;
pub use snapshots::SNAPSHOTS_MAX;
pub use tags::Tags;
