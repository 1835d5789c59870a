//! The Redis port of a single node, with connections in memory.

mod streams;
mod stretches;
