//! The files and commands with which keys enter and leave a cluster.
//!
//! Each reader gives a sequence of [`Item`]s. [`Bucket`] says whether an item fits, and [`Steps`] and [`replay`] turn it
//! into Redis commands. For a running source, [`Changes`] collects the keys to copy again, and [`Digest`] compares two copies.
//!
//! Pure. Its input is untrusted: damaged bytes give an error, and the memory does not grow with the input.

mod text;

mod command;
mod writes;

pub mod native;

pub mod aof;
pub mod json;
pub mod manifest;

mod fit;
pub mod replay;
mod steps;

mod changes;
mod digest;

pub use aof::Item;
pub use changes::{Changes, Extent};
pub use command::{Command, Logged, command, read_command};
pub use digest::Digest;
pub use fit::{Bucket, Misfit};
pub use steps::{Step, StepKind, Steps};
pub use text::{id_text, parse_id, quoted};
