//! HyperLogLog: an estimate of the number of distinct elements, in a string of at most 12 KiB.
//!
//! The hash of an element selects one of 16,384 registers and gives a rank. A register keeps its highest rank. The string
//! has a header and the registers, in a sparse form while it is short and then in a dense form.

mod dense;
mod estimate;
mod header;
mod murmur;
mod sparse;

mod registers;
mod update;

pub use header::Invalid;
pub use registers::{Registers, count};
pub use update::add;
