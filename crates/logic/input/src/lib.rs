//! Input as people write it. Flags, variables, files and requests all use these grammars.
//!
//! An error is the end of a sentence about the value, such as "must be a whole number". The caller names the value and its
//! source, because only the caller knows whether the value is a secret.
//!
//! Invariant: a value has one meaning, or it is refused. No input causes a panic.

pub mod address;
pub mod boolean;
pub mod duration;
pub mod field;
pub mod number;
pub mod rate;
pub mod size;
pub mod text;

/// The reason why a text is refused.
pub type Problem = &'static str;
