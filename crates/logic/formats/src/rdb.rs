//! Values in RDB, the format of the snapshots of Redis and of DUMP and RESTORE.
//!
//! The reader knows each encoding from Redis 2.6 to 8.8 and Valkey 9.1, except modules and arrays. The writer uses the
//! simplest encoding of each type. Only `payload` knows the trailer of DUMP, so a reader of files can use the rest.
//!
//! Invariant: the reader charges each allocation to a budget before it allocates.

mod code;
mod lzf;
mod value;

mod budget;
mod cursor;
mod element;

mod listpack;
mod ziplist;
mod zipmap;

mod packed;
mod reader;
mod writer;

mod stream_node;

mod read_stream;
mod write_stream;

mod read_value;
mod write_value;

mod payload;

pub use payload::{dump, dump_libraries, restore, restore_libraries};
pub use value::{Consumer, Field, Group, Invalid, Pending, Stream, StreamId, Value};
