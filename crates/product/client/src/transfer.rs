//! `slipring import` and `slipring export`: keys move between buckets and files, or a running Redis.
//!
//! Both are ordinary clients with the rights of their user. They use the Redis port, and the HTTP port for data that Redis
//! commands do not reach. The crate `interchange` has the formats.
//! Each key passes through this module, so its crate is compiled with optimization, unlike the other commands.

mod cluster;
mod progress;
mod report;
mod server;
mod url;

mod buckets;
mod fetch;
mod pipeline;

mod destination;
mod file;
mod loader;

mod patch;
mod records;
mod sink;
mod snapshots;
mod to_file;

mod compare;
mod feed;
mod follow;
mod interrupts;
mod left_behind;
mod loss;
mod primary;
mod standing;

mod to_server;

mod export;
mod import;

pub use cluster::{Cluster, Conflict, Forbidden};
pub use export::Export;
pub use import::Import;
pub use to_file::{SavedDatabase, ToFile};
