//! Write-once names that are unique over several clusters. Each name is one instance of Paxos, and each cluster is one acceptor.
//!
//! Reading order: `members` says which clusters may decide, and `message` has the questions to them. A `register` is the part of
//! one cluster in one name. The `proposer` takes, reads or finishes a name.
//!
//! Source: Lamport, Fast Paxos (2006), with all acceptors as the fast quorum; Ongaro (2014), 4.3, for joint majorities.

pub mod acceptor;
mod members;
mod message;
mod proposer;
mod register;

pub use members::{Member, Members};
pub use message::{Ballot, Request, Response, Step, Vote};
pub use proposer::{Effect, Goal, Input, Outcome, Proposer, Wait};
pub use register::{Fence, Register};
