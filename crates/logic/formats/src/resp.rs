//! The Redis protocol: parses commands, and writes and reads replies.
//!
//! Pure. It is a separate crate because its input is untrusted: so it can be fuzzed alone.

mod parse;
mod reply;
mod sink;

pub use parse::{Command, Parser, ProtocolError, UsualCommand, decimal, memory_size, words};
pub use reply::{Element, Elements};
pub use sink::{Digits, Sink};
