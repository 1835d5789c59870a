//! Each collection against a plain model, on records in memory.

mod complexity;
mod memory;
mod models;
mod shard;
mod trees;
