//! The sandbox for the Lua scripts and functions of the Redis protocol.
//!
//! The engine is Lua 5.1, so numbers and errors look as they do in Redis 7.4. Each thread keeps one Lua state. A script
//! reaches the store only through a [`Host`], and the host is also the only limit on time.
//!
//! Invariant: a run leaves nothing that a later run can read.
//! Invariant: a script cannot catch a stop, and calls the host no more after it.

mod bit;
mod buffer;
mod catch;
mod compiler;
mod digest;
mod engine;
mod flags;
mod globals;
mod header;
mod host;
mod json;
mod library;
mod limits;
mod msgpack;
mod native;
mod number;
mod pattern;
mod random;
mod records;
mod redis;
mod registration;
mod resp_reader;
mod resp_writer;
mod run;
mod script;
mod strings;
#[cfg(test)]
mod tests;

pub use digest::sha1_hex;
pub use engine::limit_idle_states;
pub use flags::Flags;
pub use host::{Host, Interrupted, Invocation, Stopped};
pub use library::{Library, call_function};
pub use limits::{COMPILED_GROWTH, MEMORY_BYTES_MAX, SOURCE_BYTES_MAX};
pub use registration::Function;
pub use script::Script;
