//! Parses commands of the Redis protocol.
//!
//! Pure. It is a separate crate because its input is untrusted: so it can be fuzzed alone.

mod parse;

pub use parse::{Command, Parser, ProtocolError, UsualCommand, decimal, words};
