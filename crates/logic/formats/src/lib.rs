//! Formats and calculations that agree with Redis 7.4 bit for bit.
//!
//! Pure. It knows nothing of commands or storage. Its input is untrusted: damaged bytes give an error, never a panic.

pub mod double;
pub mod geo;
pub mod hyperloglog;
pub mod rdb;
pub mod resp;
