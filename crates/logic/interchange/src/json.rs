//! JSON lines: one object for each key, or for each piece of a large key.
//!
//! The reader also accepts the forms that editors and `jq` make of such a file: any line ends, objects over several lines,
//! and one array of all objects.

mod line;
mod native;
mod objects;
mod read;
mod write;

pub use read::{Damage, read};
pub use write::{write, write_native};
