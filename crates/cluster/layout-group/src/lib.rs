//! The layout group: a Raft group that agrees on the layout.
//!
//! Layout commands go in, layouts come out. This crate has the group's state machine, and decides which nodes are members
//! and which of them vote. The module [`engine`] does the rest.

pub mod engine;
mod group;
mod json;
mod machine;
mod members;
mod propose;
mod recover;

pub use crate::engine::{AnswerError, Ballot, Courier, CourierError, EntryId, Error, GroupStatus, Settings};
pub use group::LayoutGroup;
pub use json::layout_from_json;
pub use propose::{PROPOSAL_PATIENCE, ProposeError};
pub use recover::Remains;
