//! The erasure code of blobs, their hashes, and the placement of their shards.
//!
//! A blob is cut into **extents**, and an extent into **chunks**. A **stripe** has some chunks and their parity, which are its
//! **pieces**. A **shard** has one piece of each stripe, and then the **table** with the hashes of all pieces.
//!
//! Pure: no sockets, files, threads, clocks or randomness.

mod code;
mod encoder;
mod hash;
mod placement;
mod shape;
mod table;
#[cfg(test)]
mod tests;

pub use code::Code;
pub use encoder::Encoder;
pub use hash::{Content, Hash};
pub use placement::{Candidates, Health, Member, Plan};
pub use shape::{EXTENT_BYTES, PIECE_BYTES, Shape};
pub use table::Table;
