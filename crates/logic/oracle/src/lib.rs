//! The oracle: the results that concurrent commands may have in a quorum or global bucket. Only tests use it.
//!
//! Replicas can agree on a wrong result, so convergence proves little. The oracle keeps every write forever, with the writes that it
//! had seen, and computes results from that history. It shares no code with the product.
//!
//! Reading order: `entry` is a key as clients see it, `commands` turns each command into intents, and `history` merges them.
//! `cases` lists the commands that tests combine, and `table` prints some pairs for the manual. `bounds` judges the simulator.
//!
//! Source: Burckhardt et al., "Replicated data types: specification, verification, optimality" (2014).
//!
//! Pure: no sockets, files, threads, clocks or randomness.

pub mod bounds;
pub mod cases;
mod commands;
mod entry;
mod history;
pub mod table;

pub use commands::{Rejection, parse};
pub use entry::{Deadline, Entry, Keys, Kind, Member, Record, SKETCH, Value, score};
pub use history::{Allowed, History, Seen, Settings};
