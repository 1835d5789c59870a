//! Each collection against a plain model, on records in memory.

mod complexity;
mod formats;
mod locators;
mod memory;
mod models;
mod nodes;
mod saved;
mod shard;
mod sizes;
mod trees;
