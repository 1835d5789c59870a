//! `slipring import` and `slipring export`: keys move between buckets and files, or come from a running Redis.
//!
//! Both are ordinary clients of the Redis port, with the rights of their user. The crate `interchange` has the formats.

mod progress;
mod report;
mod server;

mod buckets;
mod fetch;
mod pipeline;

mod file;
mod loader;

mod compare;
mod feed;
mod follow;
mod interrupts;

mod export;
mod import;

pub(crate) use export::Export;
pub(crate) use import::Import;
