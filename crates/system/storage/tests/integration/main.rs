//! The engines and the data directory, on real files.
//!
//! `tests/files.rs` is a separate program, because it lowers the open file limit of its process.

mod damage;
mod engines;
mod full;
mod sealed;
mod start;
