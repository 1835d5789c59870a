//! Raft for the shards of strong buckets, as a pure machine.
//!
//! Pure: no sockets, files, threads, clocks or randomness. The machine knows the ids and sizes of entries, and its owner keeps
//! their bytes. Reading order: `voters`, `log`, `message`, `raft`.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014).

mod log;
mod message;
mod notes;
mod raft;
mod voters;

pub use log::{Base, Body, Entry, EntryId, Log, Totals};
pub use message::{Envelope, Health, Message};
pub use notes::{ClockNote, Control, JobId, Lag, NewReceipts, Notes, Receipts};
pub use raft::{DesiredVoters, Effect, Input, NODE_HEARTBEAT_TICKS, PolledLog, Raft, Sleep, Vote};
pub use voters::{Member, Voters};
